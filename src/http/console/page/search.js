// The search results. The node examines a limited number of keys per request, so the page continues until it has enough.

import { get } from './api.js';
import { byId, chatLink, element, replace, setText, table } from './dom.js';

const PAGE_SIZE = 50;

// `isCurrent` returns false once the operator has left this search.
export function search(text, isCurrent) {
  const found = new Map();
  let after = null, examined = 0;

  async function findMore() {
    byId('more').hidden = true;
    const wanted = found.size + PAGE_SIZE;
    try {
      let exact;
      do {
        const page = await get('/console/search', { q: text, after });
        if (!isCurrent()) return;
        for (const { chat, hash } of page.chats) found.set(chat, hash);
        after = page.next;
        exact = page.exact;
        examined += page.examined;
        table('results', ['Chat', 'Hash in the log'], [...found].map(([chat, hash]) => [chatLink(chat), hash]), '');
        setText('progress', `Searching: ${examined.toLocaleString()} keys examined …`);
        const offer = exact && !found.has(exact) ? [element('span', '', 'Open ', chatLink(exact), ' directly.')] : [];
        replace(byId('exact'), offer);
      } while (after && found.size < wanted);
      const total = found.size === 1 ? '1 chat matches' : `${found.size || 'No'} chats match`;
      setText('progress', `${total} “${text}”${after ? ' so far' : ''}.`);
      byId('more').hidden = !after;
    } catch (error) {
      if (!isCurrent()) return;
      setText('progress', `The search stopped: ${error.message}`);
      byId('more').hidden = false;
    }
  }

  table('results', [], [], '');
  replace(byId('exact'), []);
  setText('progress', 'Searching …');
  byId('more').onclick = findMore;
  findMore();
}
