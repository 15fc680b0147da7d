// Fetches the page every second and swaps in the new content. The server does all rendering.
const live = document.getElementById("live");
const age = document.getElementById("age");
let loadedAt = Date.now();

async function refresh() {
  try {
    const response = await fetch(location.href, { cache: "no-store", signal: AbortSignal.timeout(5000) });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const content = page.getElementById("live");
    // Keep the summary element, so that screen readers announce only real changes.
    const [oldSummary, newSummary] = [live, content].map((part) => part.querySelector("#summary"));
    if (oldSummary.textContent !== newSummary.textContent) oldSummary.textContent = newSummary.textContent;
    oldSummary.className = newSummary.className;
    newSummary.replaceWith(oldSummary);
    live.replaceChildren(...content.childNodes);
    document.title = page.title;
    loadedAt = Date.now();
    age.hidden = true;
  } catch {
    age.textContent = `The process is not responding. This data is ${Math.round((Date.now() - loadedAt) / 1000)} s old.`;
    age.hidden = false;
  }
  setTimeout(refresh, document.hidden ? 10000 : 1000);
}

setTimeout(refresh, 1000);
