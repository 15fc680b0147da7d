// Fetches the page every second and swaps in the new content. The server does all rendering.
const live = document.getElementById("live");
const age = document.getElementById("age");
let loadedAt = Date.now();

// Changes only the nodes that differ, so that focus, tooltips and selected text survive a refresh,
// and screen readers announce only real changes.
function update(node, fresh) {
  const children = [...fresh.childNodes];
  if (node.childNodes.length !== children.length) return node.replaceChildren(...children);
  children.forEach((child, index) => {
    const old = node.childNodes[index];
    if (old.isEqualNode(child)) return;
    if (child.id === "summary" && old.id === "summary") old.className = child.className;
    if (old.cloneNode().isEqualNode(child.cloneNode())) update(old, child);
    else old.replaceWith(child);
  });
}

async function refresh() {
  try {
    const response = await fetch(location.href, { cache: "no-store", signal: AbortSignal.timeout(8000) });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    update(live, page.getElementById("live"));
    document.title = page.title;
    loadedAt = Date.now();
    age.hidden = true;
    live.className = "";
  } catch {
    age.textContent = `The process is not responding. This data is ${Math.round((Date.now() - loadedAt) / 1000)} s old.`;
    age.hidden = false;
    live.className = "stale";
  }
  setTimeout(refresh, document.hidden ? 10000 : 1000);
}

setTimeout(refresh, 1000);
