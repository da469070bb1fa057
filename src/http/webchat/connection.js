// Connects the page to a node, and to another one if that node fails.
//
// The page requests what follows the last numbers that it has, so it misses nothing and shows nothing twice. A message
// keeps its id until a node has responded with 200, so it is handled once however often it is posted.

const base = new URL(".", location.href);
const parameters = new URLSearchParams(location.search);
let nodes = [base.href];  // base URLs, starting with the page's own node
let server = { channel: "webchat" };
let at = 0;               // index of the node in use
let stream = null;
let heard = 0;            // when the stream last sent something

const SILENCE_MAX_MS = 12000; // three missed pings
const PROBE_AFTER_MS = 700, PROBE_GRACE_MS = 400, ANSWER_WAIT_MS = 60000;
const POST_MAX_MS = 8000, UPLOAD_MAX_MS = 70000;
const PAUSE_MIN_MS = 150, PAUSE_MAX_MS = 2000;

const sleep = (ms) => new Promise((done) => setTimeout(done, ms));
const route = (path, query = {}) => new URL(`${path}?${new URLSearchParams(query)}`, nodes[at]);
const webhook = () => new URL("webhooks/" + encodeURIComponent(server.channel), nodes[at]).href;

// `randomUUID` needs https or localhost.
function uuid() {
  return [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}

// --- rate limits ---------------------------------------------------------------------------

const LIMIT_WAIT_MS = 5000, UPLOAD_WAIT_MAX_MS = 60000;
let limited = 0;          // the number of requests that are waiting after a 429

// A 429 from a node or a proxy. The node is working, so the page stays on it.
class Limit extends Error {
  constructor(body, retryAfter) {
    const { message, retry_after_ms: ms } = parsed(body) ?? {};
    super(typeof message === "string" && message || "there are too many requests");
    this.ms = Math.max(1000, Number(ms ?? retryAfter * 1000) || Date.parse(retryAfter) - Date.now() || LIMIT_WAIT_MS);
  }

  static async of(response) { return new Limit(await response.text(), response.headers.get("Retry-After")); }

  async wait() {
    const seconds = Math.min(Math.ceil(this.ms / 1000), 3600);
    const time = seconds < 120 ? seconds + " s" : Math.ceil(seconds / 60) + " min";
    $("limit").textContent = `Please wait: ${this.message}. Retrying in ${time}.`;
    limited++;
    await sleep(seconds * 1000);
    if (!--limited) $("limit").textContent = "";
  }
}

// --- storage -------------------------------------------------------------------------------

// Browsers block or partition a frame's storage. With `embed.js`, the embedding site stores the chat's identity
// instead. That site never learns an identity that this page has stored itself.
const isEmbedded = parameters.has("embed") && parent !== window;
let host = null;          // {origin, values} of the embedding site

function meetHost() {
  return new Promise((done) => {
    addEventListener("message", ({ source, origin, data }) => {
      if (source !== parent || data?.botmesh !== "values" || host) return;
      host = { origin: origin === "null" ? "*" : origin, values: { ...data.values } };
      done();
    });
    parent.postMessage({ botmesh: "load" }, "*");
    setTimeout(done, 5000);
  });
}

// Even reading `window.localStorage` throws if storage is blocked. The page then forgets on reload.
function keep(store, key, value) {
  if (isEmbedded && store === "localStorage") {
    if (host) { host.values[key] = value; parent.postMessage({ botmesh: "save", values: host.values }, host.origin); }
  } else {
    try { window[store].setItem(key, value); } catch { /* see above */ }
  }
}

function kept(store, key) {
  if (isEmbedded && store === "localStorage") return host?.values[key];
  try { return window[store].getItem(key); } catch { return null; }
}

function parsed(json) { try { return JSON.parse(json); } catch { return null; } }

// --- identity ------------------------------------------------------------------------------

// A signed page gets its chat from the server, with a token that proves it. An open page chooses its own.
const signed = document.documentElement.dataset.access === "signed";
const IDENTITY = "botmesh.identity." + base.pathname;
const storedIdentity = () => parsed(kept("localStorage", IDENTITY));
let chat = null;
let credentials = {};     // headers of every request

function chooseChat() {
  const asked = parameters.get("chat");
  const chat = asked || kept("localStorage", "botmesh.chat") || uuid();
  if (!asked) keep("localStorage", "botmesh.chat", chat);
  return chat;
}

async function identify() {
  let identity = storedIdentity();
  while (!identity?.token) {
    try {
      const response = await fetch(route("webhooks/webchat/identity"), { method: "POST", signal: AbortSignal.timeout(POST_MAX_MS) });
      if (response.status === 429) {
        await (await Limit.of(response)).wait();
        continue;
      }
      if (!response.ok) throw new Error("status " + response.status);
      const issued = await response.json();
      // Another tab may have been faster.
      identity = storedIdentity()?.token ? storedIdentity() : issued;
      keep("localStorage", IDENTITY, JSON.stringify(identity));
    } catch {
      at = (at + 1) % nodes.length;
      await sleep(PAUSE_MAX_MS / 2);
    }
  }
  credentials = { Authorization: "Bearer " + identity.token };
  return identity.chat;
}

// The server has switched to signed mode, or was set up again and does not know this identity.
async function startOver() {
  if (storedIdentity()?.chat === chat) keep("localStorage", IDENTITY, "null");
  await sleep(PAUSE_MAX_MS);
  location.reload();
}

// --- the event stream ----------------------------------------------------------------------

function showState(open) {
  const [line, node] = [$("state"), new URL(nodes[at]).host];
  Object.assign(line.dataset, { state: open ? "open" : "closed", node: nodes[at] });
  // The demo is there to show a failover.
  const text = !open ? "Reconnecting…" : server.channel === "demo" ? "Connected to " + node : "Online";
  if (line.textContent !== text) line.textContent = text;
}

async function learnNodes() {
  const response = await fetch(route("webchat/nodes"), { signal: AbortSignal.timeout(3000) });
  if (!response.ok) return;
  server = await response.json();
  const current = nodes[at];
  const others = server.nodes.map((url) => {
    const node = new URL(url);
    // An unspecified address cannot be connected to, and loopback must be spelled as in this page's address.
    if (node.hostname === "0.0.0.0" || node.hostname === "[::]") node.hostname = location.hostname;
    const loop = ["127.0.0.1", "localhost", "[::1]"];
    if (loop.includes(node.hostname) && loop.includes(location.hostname)) node.hostname = location.hostname;
    return new URL(base.pathname, node).href;
  });
  nodes = [...new Set([base.href, ...others])];
  at = Math.max(0, nodes.indexOf(current));
  $("attach").hidden = !server.upload_bytes;
}

let pause = PAUSE_MIN_MS;
let moving = null;

const requests = new Set(); // those in flight, which can be aborted

// Opens the stream on another node.
function move(to = (at + 1) % nodes.length) {
  if (moving) return moving;
  stream?.abort();
  stream = null;
  if (to !== at) requests.forEach((request) => request.abort());
  at = to;
  showState(false);
  const wait = pause;
  pause = Math.min(pause * 1.5, PAUSE_MAX_MS);
  moving = sleep(wait).then(() => { moving = null; connect(); });
  return moving;
}

// Yields the server-sent events of each chunk. EventSource cannot send the token in a header, and URLs end up in logs.
async function* events(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk; !(chunk = await reader.read()).done;) {
    const blocks = (rest + chunk.value).split("\n\n");
    rest = blocks.pop();
    yield blocks.map((block) => {
      const field = (name) => block.split("\n").find((line) => line.startsWith(name + ":"))?.slice(name.length + 1).trim();
      return { type: field("event"), data: field("data") };
    });
  }
}

function onEvent({ type, data }) {
  switch (type) {
    case "hello":
      pause = PAUSE_MIN_MS;
      showState(true);
      return void learnNodes().catch(() => {});
    // An older node sends no `ready`.
    case "ready": case "ping":
      isReady = true;
      return saveUnlisted();
    case "reply":
      wrote = 0;
      return onReply(JSON.parse(data));
    case "preview": return onPreview(JSON.parse(data));
    case "question": return void (openQuestion = JSON.parse(data).open);
    case "message":
      onMessage(JSON.parse(data));
      if (isReady) saveUnlisted();
  }
}

async function connect() {
  stream?.abort();
  const source = new AbortController();
  stream = source;
  heard = Date.now();
  try {
    const url = route("webchat/events", { chat, after: last, after_message: lastMessage, live: 1 });
    const response = await fetch(url, { headers: credentials, cache: "no-store", signal: source.signal });
    if (response.status === 401) return startOver();
    if (response.status === 429) await (await Limit.of(response)).wait();
    if (!response.ok) throw new Error("status " + response.status);
    for await (const chunk of events(response)) {
      if (source !== stream) return;
      heard = Date.now();
      chunk.forEach(onEvent);
      if (isReady) render();
    }
  } catch { /* the next node continues after the last numbers */ }
  if (source === stream) move();
}

let probed = 0;           // when the last probe ended, or Infinity during one
let wrote = 0;            // when the user last sent something, until a reply arrives

async function probe(index) {
  const response = await fetch(new URL("webchat/nodes", nodes[index]), { cache: "no-store", signal: AbortSignal.timeout(2000) });
  if (!response.ok || (await response.json()).available === false) throw new Error("unavailable");
  return index;
}

// Moves if another node responds and the current one does not. If the user's own network is slow, neither does.
async function checkNode() {
  const source = stream;
  probed = Infinity;
  const began = Date.now(), own = probe(at);
  const isWell = await Promise.race([own.then(() => true, () => false), sleep(PROBE_GRACE_MS)]);
  if (!isWell) {
    const others = nodes.flatMap((_, index) => index === at ? [] : probe(index));
    const first = await Promise.any([own, ...others]).catch(() => at);
    if (first !== at && source === stream && heard < began) move(first);
  }
  probed = Date.now();
}

// A lost server closes no connection. A page that is waiting for something does not wait for missed pings.
setInterval(() => {
  const now = Date.now();
  if (!stream || limited) return;
  if (now - heard > SILENCE_MAX_MS) return void move();
  const isWaiting = !isReady || queue.length || previews.size || now - wrote < ANSWER_WAIT_MS;
  if (isWaiting && nodes.length > 1 && now - Math.max(heard, probed) > PROBE_AFTER_MS) checkNode();
}, 200);

// --- sending -------------------------------------------------------------------------------

const queue = [];
let sending = false;
const unlistedKey = () => "botmesh.own." + chat;

// The tab stores the messages that the server does not have or does not list.
function saveUnlisted() {
  const unlisted = [...messages.values()].filter(({ state, number }) => state === "sending" || (state === "sent" && !number));
  if (chat) keep("sessionStorage", unlistedKey(), JSON.stringify(unlisted.slice(-200), (key, value) => key === "file" ? undefined : value));
}

function restoreUnlisted() {
  const earlier = parsed(kept("sessionStorage", unlistedKey())) ?? [];
  for (const message of earlier) {
    message.after ??= Number.MAX_SAFE_INTEGER;
    if (message.state === "sending" && message.media && !message.media.id) {
      Object.assign(message, { state: "refused", problem: "the upload was interrupted" });
    }
    showOwn(message);
  }
  queue.unshift(...earlier.filter((message) => message.state === "sending"));
}

// An error that a retry would not fix.
class Refusal extends Error {}

function check(status, body, retryAfter) {
  if (status === 429) throw new Limit(body, retryAfter);
  if (status >= 500 || [0, 408].includes(status)) throw new Error("status " + status);
  if (status === 413) throw new Refusal("it is too large");
  if (status >= 400) throw new Refusal(parsed(body)?.message ?? "status " + status);
  return parsed(body);
}

async function postJson(url, value) {
  const headers = { "Content-Type": "application/json", ...credentials };
  const request = new AbortController();
  const timer = setTimeout(() => request.abort(), POST_MAX_MS);
  requests.add(request);
  try {
    const response = await fetch(url, { method: "POST", headers, body: JSON.stringify(value), signal: request.signal });
    return [response.status, await response.text(), response.headers.get("Retry-After")];
  } finally {
    clearTimeout(timer);
    requests.delete(request);
  }
}

// `fetch` does not report the progress of an upload.
async function upload(message) {
  const progress = element("progress", { max: message.file.size, value: 0, ariaLabel: "Upload progress" });
  showOwn(message).append(progress);
  const request = Object.assign(new XMLHttpRequest(), { timeout: UPLOAD_MAX_MS });
  request.open("POST", route("webchat/files", { chat }));
  Object.entries(credentials).forEach((header) => request.setRequestHeader(...header));
  request.upload.onprogress = ({ loaded }) => { progress.value = loaded; heard = Date.now(); };
  requests.add(request);
  await new Promise((done) => { request.onloadend = done; request.send(message.file); });
  requests.delete(request);
  if (request.status === 429) {
    const limit = new Limit(request.responseText, request.getResponseHeader("Retry-After"));
    throw limit.ms > UPLOAD_WAIT_MAX_MS ? new Refusal(limit.message) : limit;
  }
  // A file that cannot be read, or not sent in time, would block the messages behind it.
  message.uploads = (message.uploads ?? 0) + 1;
  if (request.status !== 200 && message.uploads > nodes.length + 1) throw new Refusal("the upload failed");
  message.media.id = check(request.status, request.responseText).id;
}

async function post(message) {
  if (message.media && !message.media.id) await upload(message);
  const { id, text, choice, after } = message;
  const media = message.media && { kind: "document", id: message.media.id, name: message.media.name };
  const body = { id, chat, text, choice, media };
  let response = server.input === false ? [404] : await postJson(route("webchat/messages", { after }), body);
  // An older node, or a proxy that does not forward the route.
  if (response[0] === 404) response = await postJson(webhook(), body);
  check(...response);
}

// Sends one message at a time, so that they arrive in the order in which they were written.
async function drain() {
  if (sending || !chat) return;
  sending = true;
  while (queue.length) {
    const [message, node] = [queue[0], nodes[at]];
    try {
      await post(message);
      message.state = "sent";
    } catch (error) {
      if (error instanceof Limit) {
        await error.wait();
        continue;
      }
      if (!(error instanceof Refusal)) {
        // The stream may have moved already.
        if (nodes[at] === node) await move(); else await sleep(PAUSE_MIN_MS);
        continue;
      }
      Object.assign(message, { state: "refused", problem: error.message });
      announce("Not sent: " + error.message);
    }
    queue.shift();
    showOwn(message);
    saveUnlisted();
    render();
  }
  sending = false;
}

// Sends a text, a tap or a file.
function say(content) {
  // A running answer will take the next reply number. Before the page is ready, the position is unknown.
  const after = isReady ? last + previews.size : Number.MAX_SAFE_INTEGER;
  const message = { id: uuid(), ...content, after, listedBefore: isReady ? lastMessage : after, state: "sending" };
  showOwn(message);
  saveUnlisted();
  render();
  scrollToEnd();
  wrote = Date.now();
  queue.push(message);
  drain();
}

// Retries only while the same answer is running, so that a late stop does not end the next one.
async function stopAnswer() {
  const [id, running] = [uuid(), [...previews.keys()]];
  while (running.some((one) => previews.has(one))) {
    try {
      return check(...await postJson(route("webchat/stop"), { id, chat }));
    } catch (error) {
      if (error instanceof Refusal) throw error;
      await (error instanceof Limit ? error.wait() : sleep(PAUSE_MIN_MS * 2));
    }
  }
}
