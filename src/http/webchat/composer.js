// Handles the text field, its buttons and the chosen file, and starts the page.

// With three bytes for each, the message is within the server's limit.
const TEXT_MAX = 8000;
const isTouch = matchMedia("(pointer: coarse)");
let chosen = null;        // the file that the next message carries

function showProblem(text) { $("problem").textContent = text; }

// Moves the focus away from a control that is about to disappear, without opening a phone's keyboard.
function refocus() { $(isTouch.matches ? "scroll" : "text").focus({ preventScroll: true }); }

function size(bytes) {
  return bytes < 1 << 20 ? Math.ceil(bytes / 1024) + " KB" : Math.ceil(bytes / (1 << 20) * 10) / 10 + " MB";
}

function choose(file) {
  showProblem("");
  if (file && (!file.size || file.size > server.upload_bytes)) {
    const limit = `is too large (${size(file.size)}). The limit is ${size(server.upload_bytes)}.`;
    return showProblem(`${file.name} ${file.size ? limit : "is empty."}`);
  }
  chosen = file;
  $("attached").hidden = !file;
  $("attached").firstElementChild.textContent = file ? `${file.name} (${size(file.size)})` : "";
  $("send").toggleAttribute("data-file", Boolean(file));
}

function fitField() {
  const { style } = $("text");
  // Shrinking the field for a moment must not move the conversation.
  $("say").style.minHeight = $("say").offsetHeight + "px";
  style.height = "auto";
  style.height = $("text").scrollHeight + "px";
  $("say").style.minHeight = "";
}

function showStop() {
  const isHidden = !previews.size || !server.input;
  if (isHidden && document.activeElement === $("stop")) refocus();
  if (isHidden) $("stop").removeAttribute("aria-disabled");
  $("stop").hidden = isHidden;
}

$("say").addEventListener("submit", (event) => {
  event.preventDefault();
  const text = $("text").value.trim();
  if (text.length > TEXT_MAX) return showProblem(`The message has ${text.length} characters. The limit is ${TEXT_MAX}.`);
  if (!text && !chosen) return;
  const attachment = chosen && { file: chosen, media: { name: chosen.name } };
  $("text").value = "";
  choose(null);
  fitField();
  if (document.activeElement === $("send")) refocus();
  say({ text, ...attachment });
});

$("text").addEventListener("keydown", (event) => {
  // Safari ends a composition before the key event, which then has only this key code.
  const isComposing = event.isComposing || event.keyCode === 229;
  // A phone's keyboard has no other key for a new line.
  if (event.key !== "Enter" || event.shiftKey || isComposing || isTouch.matches) return;
  event.preventDefault();
  $("say").requestSubmit();
});
$("text").addEventListener("input", fitField);
// A phone's keyboard stays open if the field keeps the focus.
$("send").addEventListener("mousedown", (event) => event.preventDefault());

$("stop").addEventListener("click", async ({ detail }) => {
  // The button appears where the second half of a double click on "Send" lands.
  if (detail > 1 || $("stop").hasAttribute("aria-disabled")) return;
  $("stop").setAttribute("aria-disabled", "true");
  await stopAnswer().catch((error) => showProblem("The answer was not stopped: " + error.message));
  $("stop").removeAttribute("aria-disabled");
});

$("file").addEventListener("change", ({ target }) => {
  if (target.files[0]) choose(target.files[0]);
  target.value = "";
});
$("attached").lastElementChild.addEventListener("click", () => { refocus(); choose(null); });
for (const [type, field] of [["paste", "clipboardData"], ["drop", "dataTransfer"]]) {
  addEventListener(type, (event) => {
    const file = event[field]?.files[0];
    // Office programs put an image of the copied text beside the text.
    if (!file || !server.upload_bytes || (type === "paste" && event[field].getData("text/plain"))) return;
    event.preventDefault();
    choose(file);
  });
}
addEventListener("dragover", (event) => { if (server.upload_bytes) event.preventDefault(); });

(async () => {
  await Promise.all([learnNodes().catch(() => {}), isEmbedded && meetHost()]);
  if (host) {
    const close = () => parent.postMessage({ botmesh: "close" }, host.origin);
    $("close").hidden = false;
    $("close").addEventListener("click", close);
    addEventListener("keydown", (event) => { if (event.key === "Escape" && !event.isComposing) close(); });
  }
  // A plain frame must not take the focus from its site.
  if (host || parent === window) refocus();
  chat = signed ? await identify() : chooseChat();
  restoreUnlisted();
  connect();
  drain();
})();
