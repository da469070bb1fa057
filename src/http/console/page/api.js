// Sends requests to the node, and repeats them while the page is visible.

const POLL_MS = 5000;
const TIMEOUT_MS = 20000;

export async function request(path, body) {
  const options = body === undefined ? {} : {
    method: 'POST',
    body: JSON.stringify(body),
    headers: { 'content-type': 'application/json', 'x-botmesh-console': '1' },
  };
  let response;
  try {
    response = await fetch(path, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
  } catch {
    throw new Error('this node is unreachable');
  }
  if (response.status === 401) {
    throw new Error('this link has expired or was already used; run `botmesh console` for a new one');
  }
  const value = await response.json().catch(() => null);
  if (!response.ok || !value) throw new Error(value?.message ?? `the node responded with ${response.status}`);
  return value;
}

export function get(path, parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value != null);
  return request(`${path}?${new URLSearchParams(given)}`);
}

let wake = () => {};
let isDue = false;

// Starts the next poll now, or as soon as the running one has ended.
export function refresh() {
  isDue = true;
  wake();
}

// Calls `update` repeatedly. Calls never overlap, and a hidden tab makes none.
export async function poll(update) {
  document.addEventListener('visibilitychange', refresh);
  for (;;) {
    isDue = false;
    if (!document.hidden) await update();
    if (isDue) continue;
    await new Promise((resume) => {
      wake = resume;
      if (!document.hidden) setTimeout(resume, POLL_MS);
    });
  }
}
