// Selects the view from the URL's fragment (none, `#q=TEXT` or `#chat=KEY`), and keeps it up to date.

import { poll, refresh, request } from './api.js';
import { openChat } from './chat.js';
import { byId, notify, setText } from './dom.js';
import { showCharts, showHeader, showOverview } from './overview.js';
import { search } from './search.js';

let view = null;
let latest = null;

function navigate() {
  const parameters = new URLSearchParams(location.hash.slice(1));
  const chat = parameters.get('chat'), text = parameters.get('q');
  const opened = { name: chat ? 'chat' : text ? 'search' : 'overview' };
  const isCurrent = () => view === opened;
  view = opened;
  for (const name of ['overview', 'search', 'chat']) byId(`${name}-view`).hidden = name !== view.name;
  notify('');
  window.scrollTo(0, 0);
  if (chat) {
    view.update = openChat(chat, isCurrent);
  } else if (text) {
    byId('query').value = text;
    search(text, isCurrent);
  }
  refresh();
}

async function update() {
  const overview = request('/console/overview');
  const updating = view.update?.(overview);
  try {
    latest = await overview;
    showHeader(latest);
    if (view.name === 'overview') showOverview(latest);
    document.body.classList.remove('stale');
  } catch (error) {
    setText('state', error.message);
    byId('state').className = 'bad';
    document.body.classList.add('stale');
  }
  await updating;
}

byId('search').onsubmit = (event) => {
  event.preventDefault();
  const fragment = `#${new URLSearchParams({ q: byId('query').value.trim() })}`;
  if (location.hash === fragment) navigate();
  else location.hash = fragment;
};
window.addEventListener('hashchange', navigate);
window.addEventListener('resize', () => latest && showCharts(latest));
navigate();
poll(update);
