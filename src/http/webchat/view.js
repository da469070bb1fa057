"use strict";
// Shows the conversation. The page's three scripts are joined into one, starting with this one.
//
// The order on the screen is computed from numbers that are the same on every node, and never from the order of arrival.
// The only text that is parsed as HTML is Markdown that the server has rendered.

const $ = (id) => document.getElementById(id);
const PREVIEW_EXPIRY_MS = 45000;

const replies = [];          // {number, cause, item, token, choices}, by number
const replyIds = new Set();
const tagged = new Map();    // tag → the newest reply that has it
const messages = new Map();  // id → {id, text, after, number?, choice?, media?, state}
const ownItems = new Map();  // id → list item
const previews = new Map();  // id of the final reply → {item, fence, heard, ...}
let last = 0;                // number of the last reply received
let lastMessage = 0;         // number of the last listed message received
let openQuestion;            // a token, null if no question is open, or undefined if that is unknown
let isReady = false;         // whether the earlier conversation has been received

function element(tag, properties, ...inside) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...inside);
  return made;
}

function link(url, ...inside) {
  return element("a", { href: url, target: "_blank", rel: "noopener noreferrer" }, ...inside);
}

// Empties a list item, and returns the element for its text.
function clear(item) {
  const body = element("div", { className: "body" });
  const who = item.className === "own" ? "You: " : "Bot: ";
  item.replaceChildren(element("span", { className: "hidden" }, who), body);
  return body;
}

function markdown(html) {
  const { content } = element("template", { innerHTML: html });
  for (const block of content.children) block.dir = block.tagName === "PRE" ? "ltr" : "auto";
  // They scroll sideways, which must be possible with a keyboard too.
  for (const wide of content.querySelectorAll("pre, table")) wide.tabIndex = 0;
  return [...content.childNodes];
}

function marked(run) {
  let shown = document.createTextNode(run.text);
  for (const [on, tag] of [[run.code, "code"], [run.italic, "em"], [run.bold, "strong"]]) {
    if (on) shown = element(tag, {}, shown);
  }
  return run.link ? link(run.link, shown) : shown;
}

function medium({ kind, url, name }) {
  const alt = name || kind;
  if (!url) return element("bdi", { className: "media" }, alt);
  // A stored file lies below the webhook's address.
  url = new URL(url, webhook() + "/").href;
  switch (kind) {
    case "photo": case "sticker": return element("img", { src: url, alt });
    case "video": return element("video", { src: url, controls: true, preload: "metadata" });
    case "audio": case "voice": return element("audio", { src: url, controls: true });
    default: return Object.assign(link(url, alt), { className: "media", download: name || "" });
  }
}

function announce(text) {
  if (!isReady) return;
  const line = element("p", {}, text);
  $("announce").append(line);
  setTimeout(() => line.remove(), 10000);
}

function addChoices(shown, { buttons = [], list, question }) {
  const rows = list ? list.sections.flatMap((section) => section.rows) : [];
  const row = element("div", { className: "choices", dir: "auto" });
  for (const { id, title, url, description } of [...buttons, ...rows]) {
    if (url) { row.append(link(url, title)); continue; }
    const button = element("button", { type: "button" }, title);
    if (description) button.append(element("small", {}, description));
    button.addEventListener("click", () => { refocus(); say({ text: title, choice: { id, title, question } }); });
    row.append(button);
    shown.choices.set(id, button);
    // A token that starts with "F" belongs to single-use buttons, which stay active without a question.
    if (!question?.startsWith("F")) shown.token = question ?? /^q~([0-9a-f]{12})[:#]/.exec(id)?.[1];
  }
  if (row.firstChild) shown.item.append(row);
}

function onReply(reply) {
  if (reply.number <= last) return;
  last = reply.number;
  const { number, id, in_reply_to: cause, tag, change } = reply;
  const item = previews.get(id)?.item ?? element("li", { className: "reply" });
  previews.delete(id);
  replyIds.add(id);
  const before = change && tagged.get(tag);
  if (change === "delete") {
    if (before) replies.splice(replies.indexOf(before), 1);
    return void tagged.delete(tag);
  }
  // An edit takes the place of the original.
  const shown = Object.assign(before || { number, cause }, { item, token: undefined, choices: new Map() });
  if (!before) replies.push(shown);
  if (tag) tagged.set(tag, shown);
  Object.assign(item.dataset, { number, id, cause });
  item.removeAttribute("aria-busy");
  const body = clear(item);
  body.classList.toggle("markdown", Boolean(reply.html));
  body.append(...reply.html ? markdown(reply.html) : reply.runs?.map(marked) ?? [reply.text]);
  if (reply.media) body.before(medium(reply.media));
  if (reply.location) {
    const { latitude, longitude, name, address } = reply.location;
    const map = `https://www.openstreetmap.org/?mlat=${latitude}&mlon=${longitude}`;
    body.after(link(map, [name, address].filter(Boolean).join(", ") || `${latitude}, ${longitude}`));
  }
  if (reply.contact) body.after([reply.contact.name, reply.contact.phone].join(" "));
  addChoices(shown, reply);
  if (!before) announce("Bot: " + (reply.text || reply.media?.name || "attachment"));
}

function onPreview({ stream: id, in_reply_to: cause, fence, gone, append, text, settled = "", html }) {
  if (gone || replyIds.has(id)) return void previews.delete(id);
  if (!previews.has(id)) {
    const item = element("li", { className: "reply" });
    item.setAttribute("aria-busy", "true");
    previews.set(id, { item, body: clear(item), cause, fence, tail: [] });
  }
  const preview = previews.get(id);
  if (fence < preview.fence) return;
  Object.assign(preview, { fence, heard: Date.now(), restarts: preview.restarts || !append });
  // After a failover, the old text stays until there is a new one.
  if (!text) return;
  const { body } = preview;
  if (preview.restarts) body.replaceChildren();
  preview.restarts = false;
  body.classList.toggle("markdown", html !== undefined);
  if (html === undefined) return body.append(text);
  preview.tail.forEach((node) => node.remove());
  preview.tail = markdown(html);
  body.append(...markdown(settled), ...preview.tail);
}

// Shows a visitor's message, or a change of its state.
function showOwn(message) {
  messages.set(message.id, message);
  if (!ownItems.has(message.id)) ownItems.set(message.id, element("li", { className: "own" }));
  const item = ownItems.get(message.id);
  Object.assign(item.dataset, { id: message.id, state: message.state });
  const body = clear(item);
  body.append(message.text);
  if (message.media) body.before(medium(message.media));
  if (message.problem) item.append(element("small", {}, "Not sent: " + message.problem));
  return item;
}

function onMessage(listed) {
  if (listed.number <= lastMessage) return;
  lastMessage = listed.number;
  const known = messages.get(listed.id);
  // Only a successful response proves that the bot has the message too.
  const choice = known?.choice ?? (listed.choice && { id: listed.choice });
  const media = listed.media && { ...known?.media, ...listed.media };
  showOwn(Object.assign(known ?? { state: "sent" }, listed, { choice, media }));
}

// Returns both sides in order. A message follows the reply that its sender saw last, and precedes the replies to it.
function ordered() {
  const answers = [...replies, ...[...previews.values()].map((one, n) => ({ ...one, number: last + n + 1 }))];
  const firstAnswer = new Map();
  for (const { cause, number } of answers) if (!firstAnswer.has(cause)) firstAnswer.set(cause, number);
  const rank = (message) => message.number ?? (message.listedBefore ?? 0) + 0.5;
  const own = [...messages.values()].sort((a, b) => rank(a) - rank(b));
  const all = [];
  for (const message of own.reverse()) {
    const after = Math.min(message.after, (firstAnswer.get(message.id) ?? Infinity) - 1);
    while (answers.at(-1)?.number > after) all.push(answers.pop());
    all.push({ item: ownItems.get(message.id), message });
  }
  return [...answers, ...all.reverse()];
}

function disableExpiredButtons(all) {
  const tapped = new Set();
  let hasWritten = false;
  for (const { message, token, choices } of [...all].reverse()) {
    if (message && message.state !== "refused") { hasWritten = true; tapped.add(message.choice?.id); }
    // Buttons that belong to no question are a menu, which stays usable.
    if (!token) continue;
    const isOver = openQuestion === undefined ? hasWritten : token !== openQuestion;
    const isAnswered = [...choices.keys()].some((id) => tapped.has(id));
    for (const button of choices.values()) button.disabled = isOver || isAnswered;
  }
}

function render() {
  if (!isReady && ![...messages.values()].some((message) => message.state === "sending")) return;
  const [all, log] = [ordered(), $("log")];
  const items = new Set(all.map(({ item }) => item));
  for (const item of [...log.children]) if (!items.has(item)) item.remove();
  let next = log.firstChild;
  for (const item of items) if (item === next) next = next.nextSibling; else log.insertBefore(item, next);
  disableExpiredButtons(all);
  $("empty").hidden = items.size > 0;
  showStop();
}

setInterval(() => {
  const expired = [...previews].filter(([, preview]) => Date.now() - preview.heard > PREVIEW_EXPIRY_MS);
  for (const [id] of expired) previews.delete(id);
  if (expired.length) render();
}, 1000);

// The page follows new text only until the user scrolls up.
let follows = true;
let lastTop = 0;

function noteScroll() {
  const { scrollTop, scrollHeight, clientHeight } = $("scroll");
  if (scrollHeight - scrollTop - clientHeight < 4) follows = true;
  else if (scrollTop < lastTop) follows = false;
  lastTop = scrollTop;
  $("latest").hidden = follows;
}

function scrollToEnd() {
  $("scroll").scrollTop = $("scroll").scrollHeight;
  noteScroll();
}

const resizes = new ResizeObserver(() => { noteScroll(); if (follows) scrollToEnd(); });
resizes.observe($("log"));
resizes.observe($("scroll"));
$("scroll").addEventListener("scroll", noteScroll);
$("latest").addEventListener("click", () => { refocus(); scrollToEnd(); });
