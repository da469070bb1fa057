// Builds elements. Data enters the page only as text, never as markup.

import { refresh, request } from './api.js';

export const byId = (id) => document.getElementById(id);

export function element(name, className, ...content) {
  const made = document.createElement(name);
  if (className) made.className = className;
  made.append(...content.filter((part) => part != null));
  return made;
}

export function setText(id, text) {
  if (byId(id).textContent !== text) byId(id).textContent = text;
}

export function notify(text) {
  setText('notice', text);
  byId('notice').hidden = !text;
}

export function chatLink(key) {
  const link = element('a', '', key);
  link.href = `#${new URLSearchParams({ chat: key })}`;
  return link;
}

export function time(ms) {
  const date = new Date(ms ?? NaN);
  if (Number.isNaN(date.getTime())) return 'unknown';
  const isToday = date.toDateString() === new Date().toDateString();
  const made = element('time', '', isToday ? date.toLocaleTimeString() : date.toLocaleString());
  made.title = date.toISOString();
  return made;
}

export function duration(ms) {
  if (ms < 1000) return `${Number(ms.toPrecision(3))} ms`;
  return `${Number((ms / 1000).toFixed(1))} s`;
}

// Replaces an element's children only if they differ, so that a poll does not clear the selection or move the focus.
export function replace(place, children) {
  const markup = children.map((child) => child.outerHTML).join('');
  if (place.shownMarkup === markup) return;
  place.shownMarkup = markup;
  const identity = (control) => control.getAttribute('aria-label') ?? control.href;
  const focused = place.contains(document.activeElement) && place !== document.activeElement && identity(document.activeElement);
  place.replaceChildren(...children);
  if (!focused) return;
  if (!place.hasAttribute('tabindex')) place.tabIndex = -1;
  const same = [...place.querySelectorAll('button, a')].find((control) => identity(control) === focused);
  (same ?? place).focus({ preventScroll: true });
}

export function table(id, titles, rows, whenEmpty) {
  if (!rows.length) return replace(byId(id), [element('caption', '', whenEmpty)]);
  const head = titles.map((title) => Object.assign(element('th', '', title), { scope: 'col' }));
  const cell = (content, column) => {
    const made = element('td', '', content);
    made.dataset.title = titles[column];
    return made;
  };
  replace(byId(id), [element('tr', 'titles', ...head), ...rows.map((row) => element('tr', '', ...row.map(cell)))]);
}

export function sentences(id, texts) {
  replace(byId(id), texts.map((text) => element('li', '', text)));
}

export function eventList(id, events, withChat) {
  const item = (event) => element('li', '',
    time(event.at_ms),
    element('span', event.is_error ? 'bad' : '', event.what),
    event.node && element('span', 'faint', ` · ${event.node}`),
    ...(withChat && event.chat ? [' · ', chatLink(event.chat)] : []));
  replace(byId(id), events.length ? events.map(item) : [element('li', 'faint', 'None since the nodes started')]);
}

function confirmed(question, action) {
  const dialog = byId('confirm');
  setText('question', question);
  setText('proceed', action);
  byId('cancel').onclick = () => dialog.close();
  byId('proceed').onclick = () => dialog.close('yes');
  dialog.returnValue = '';
  dialog.showModal();
  return new Promise((resolve) => { dialog.onclose = () => resolve(dialog.returnValue === 'yes'); });
}

// Returns a button that posts `body` to `path`. With a `question`, it asks first.
export function actionButton({ text, label, question, path, body }) {
  const made = element('button', question ? 'danger' : '', text);
  made.type = 'button';
  made.setAttribute('aria-label', label);
  made.onclick = async () => {
    // Not `disabled`, which would remove the focus.
    if (made.ariaDisabled || (question && !(await confirmed(question, text)))) return;
    made.ariaDisabled = 'true';
    notify('');
    await request(path, body).catch((error) => notify(`${label}: ${error.message}`));
    made.ariaDisabled = null;
    refresh();
  };
  return made;
}

export function leftoverTable(id, leftovers) {
  const contents = ({ calls, signals, messages }) => [
    ...calls.map((call) => `call “${call.name}” (${call.state})`),
    ...signals.map((name) => `signal “${name}”`),
    ...(messages ? [`${messages} message${messages === 1 ? '' : 's'}`] : []),
  ].join(', ');
  const row = (one) => [chatLink(one.chat), one.name || '–', time(one.at_ms), contents(one), one.why];
  table(id, ['Chat', 'Conversation', 'Time', 'Contents', 'Reason'], leftovers.map(row), 'No leftovers');
}

// Fills a table with dead letters and undelivered replies, newest first.
export function deadTable(id, { messages, replies }, canResolve) {
  const actions = (kind, letterId, chat) => {
    const resolve = (action) => ({ path: '/bot/dead', body: { id: String(letterId), action } });
    const question = `Discard this ${kind} in ${chat}? It cannot be retried afterwards.`;
    return element('span', 'choices',
      actionButton({ text: 'Retry', label: `Retry ${letterId}`, ...resolve('retry') }),
      actionButton({ text: 'Discard', label: `Discard ${letterId}`, question, ...resolve('drop') }));
  };
  const all = [
    ...messages.map((one) => ({
      ...one, kind: 'message', id: one.ticket,
      details: `Message ${one.ticket}, attempt ${one.attempts}: ${one.error ?? 'the error was not recorded'}`,
    })),
    ...replies.map((one) => ({ ...one, kind: 'reply', details: `Reply: ${one.why}` })),
  ].sort((a, b) => (b.at_ms ?? 0) - (a.at_ms ?? 0));
  const row = (one) => [chatLink(one.chat), time(one.at_ms), one.details, canResolve ? actions(one.kind, one.id, one.chat) : null];
  table(id, ['Chat', 'Time', 'Error', ''], all.map(row), 'No dead letters');
}
