// Adds a chat button to the site that loads this script:
//
//   <script src="https://bot.example/webchat/embed.js" async></script>
//
// The chat page is loaded on the first click. Its identity is stored in the site's own storage, because browsers may
// block the storage of a frame. Styles are set through the CSSOM, which a content security policy does not restrict.
(() => {
  "use strict";
  const script = document.currentScript;
  const page = new URL("../chat?embed", script.src);
  const key = "botmesh.embed " + page.origin + page.pathname;
  const label = script.dataset.label || "Chat";
  const narrow = matchMedia("(max-width: 480px), (max-height: 480px)");

  const button = Object.assign(document.createElement("button"), { type: "button", id: "botmesh-button", textContent: label });
  button.style.cssText = "all:revert;position:fixed;right:20px;bottom:20px;z-index:2147483646;padding:14px 24px;border:0;" +
    "border-radius:26px;color:#fff;font:600 16px/1.4 system-ui,sans-serif;box-shadow:0 4px 16px #0004;cursor:pointer";
  button.style.background = script.dataset.color || "#2457d6";
  button.setAttribute("aria-expanded", "false");
  const frame = Object.assign(document.createElement("iframe"), { id: "botmesh-frame", title: label, src: page });
  let isOpen = false;

  function layOut() {
    frame.style.cssText = "position:fixed;z-index:2147483647;border:0;" + (isOpen ? "" : "display:none;") + (narrow.matches
      ? "inset:0;width:100%;height:100dvh"
      : "right:20px;bottom:84px;width:400px;height:min(640px,100dvh - 104px);border-radius:16px;box-shadow:0 8px 32px #0005");
  }

  function show(opens) {
    isOpen = opens;
    layOut();
    button.setAttribute("aria-expanded", opens);
    if (!frame.isConnected) button.after(frame);
    (opens ? frame : button).focus();
  }

  button.addEventListener("click", () => show(!isOpen));
  narrow.addEventListener("change", layOut);
  addEventListener("message", ({ source, origin, data }) => {
    if (source !== frame.contentWindow || origin !== page.origin) return;
    if (data?.botmesh === "close") show(false);
    let values = {};
    try {
      if (data?.botmesh === "save") localStorage.setItem(key, JSON.stringify(data.values));
      values = JSON.parse(localStorage.getItem(key));
    } catch { /* without storage, the chat lasts until the site is reloaded */ }
    if (data?.botmesh === "load") source.postMessage({ botmesh: "values", values }, page.origin);
  });

  if (document.body) document.body.append(button);
  else addEventListener("DOMContentLoaded", () => document.body.append(button));
})();
