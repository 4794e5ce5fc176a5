// What the pages need a script for. Without it, they work, but do not copy, follow changes or decode.
const $ = selector => document.querySelector(selector);
const page = document.body.dataset;
// The path of all pages, also behind a proxy that puts something before it.
const root = new URL(".", document.currentScript.src).pathname;

// Makes one tree like another. What is the same stays: the focus, a selection, what the reader opened.
const patch = (old, next) => {
  if (old.nodeName !== next.nodeName || old.id !== next.id) return old.replaceWith(next);
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== next.data) old.data = next.data;
    return;
  }
  // The codec decoded it, and its encoded form is still the same.
  if (next.dataset?.encoded && old.dataset.encoded === next.dataset.encoded) return;
  const isOurs = name => name !== "open" && name !== "checked";
  for (const { name, value } of next.attributes)
    if (isOurs(name) && old.getAttribute(name) !== value) old.setAttribute(name, value);
  for (const { name } of [...old.attributes])
    if (isOurs(name) && !next.hasAttribute(name)) old.removeAttribute(name);
  const [had, has] = [[...old.childNodes], [...next.childNodes]];
  has.forEach((child, n) => n < had.length ? patch(had[n], child) : old.append(child));
  had.slice(has.length).forEach(child => child.remove());
};

const parsed = html => {
  const template = document.createElement("template");
  template.innerHTML = html;
  return template.content.firstElementChild;
};

// A part in which the reader has selected something waits until they let go of it.
const isSelected = element => {
  const selection = getSelection();
  return !selection.isCollapsed && selection.containsNode(element, true);
};

// Changes come by one stream. Hidden pages have none, because a browser has few connections to a server.
let stream, since, retry;
const lost = text => {
  const strip = $("#lost");
  const shows = strip.hidden === false;
  strip.hidden = !text;
  if (text) strip.lastElementChild.textContent = text;
  if (shows !== !!text) document.querySelectorAll("[data-change]").forEach(button => button.disabled = !!text);
};
const age = () => `As of ${Math.round((Date.now() - since) / 1000)} s ago. `;
const follow = () => {
  stream?.close();
  clearTimeout(retry);
  if (!page.live || document.hidden) return;
  since ??= Date.now();
  const address = new URL(location);
  address.searchParams.set("live", page.live);
  stream = new EventSource(address);
  stream.onmessage = event => {
    since = Date.now();
    lost("");
    const [form, parts] = JSON.parse(event.data);
    if (form !== page.form) return location.reload();
    for (const [id, html] of parts) {
      const old = document.getElementById(id);
      if (old && !isSelected(old)) patch(old, parsed(html));
    }
    decode();
  };
  stream.onopen = () => lost("");
  // The server looks again at who reads. It may renew the session meanwhile.
  stream.addEventListener("again", follow);
  stream.addEventListener("over", event => { stream.close(); lost(age() + JSON.parse(event.data)); });
  stream.addEventListener("trouble", event => lost(age() + JSON.parse(event.data)));
  stream.onerror = () => {
    lost(age() + "The server does not answer; tries again");
    if (stream.readyState === EventSource.CLOSED) retry = setTimeout(follow, 5000);
  };
};
document.addEventListener("visibilitychange", follow);
addEventListener("beforeunload", () => stream?.close());

// Goes to another address of the same page, without a jump.
const here = () => location.pathname + location.search;
let shown = here();
const swap = async address => {
  const answer = await fetch(address, { headers: { accept: "text/html" } });
  const next = new DOMParser().parseFromString(await answer.text(), "text/html");
  history.pushState(null, "", address);
  shown = here();
  patch($("#main"), next.querySelector("#main"));
  page.live = next.body.dataset.live ?? "";
  follow();
  decode();
};
addEventListener("popstate", () => here() === shown || location.reload());

addEventListener("click", async event => {
  const button = event.target.closest("[data-copy]");
  if (button) {
    await navigator.clipboard.writeText(button.dataset.copy);
    button.classList.add("done");
    setTimeout(() => button.classList.remove("done"), 1000);
  }
  const link = event.target.closest("a[data-swap]");
  if (link && !event.ctrlKey && !event.metaKey && !event.shiftKey) {
    event.preventDefault();
    await swap(link.href);
  }
  // A menu closes when the reader goes elsewhere.
  for (const menu of document.querySelectorAll(".menu[open]"))
    if (!menu.contains(event.target)) menu.open = false;
});

const addressOf = form => {
  const address = new URL(form.action);
  const fields = [...new FormData(form)].filter(([, value]) => value !== "");
  address.search = new URLSearchParams(fields);
  return address;
};

// Choices count at once.
addEventListener("change", event => {
  const form = event.target.form;
  if (form?.matches("[data-auto]") && event.target.matches("select, [type=checkbox]")) form.requestSubmit();
});

addEventListener("submit", async event => {
  const form = event.target;
  if (form.matches(".views form")) {
    event.preventDefault();
    save(form.elements.name.value);
  } else if (form.method === "get") {
    event.preventDefault();
    if (form.matches("[data-swap]")) await swap(addressOf(form));
    else location = addressOf(form);
  } else if (page.codec && !form.dataset.encoded && form.querySelector("[data-encodes]")) {
    event.preventDefault();
    await encode(form);
  }
});

// The codec's address decodes what the server cannot read, and encodes what the reader types.
const ask = async (what, payloads) => {
  const answer = await fetch(page.codec.replace(/\/$/, "") + "/" + what, {
    method: "POST",
    headers: { "content-type": "application/json", "x-namespace": page.namespace },
    body: JSON.stringify({ payloads }),
  });
  if (!answer.ok) throw new Error(`The codec answered ${answer.status}`);
  return answer.json();
};
const textOf = payload => new TextDecoder().decode(Uint8Array.from(atob(payload.data ?? ""), c => c.charCodeAt(0)));
const pretty = text => { try { return JSON.stringify(JSON.parse(text), null, 2); } catch { return text; } };
const decode = async () => {
  const found = [...document.querySelectorAll("[data-encoded]:not([data-decoded])")];
  if (!page.codec || !found.length) return;
  found.forEach(element => element.dataset.decoded = "");
  try {
    const { payloads } = await ask("decode", found.map(element => JSON.parse(element.dataset.encoded)));
    found.forEach((element, n) => {
      const text = pretty(textOf(payloads[n]));
      element.textContent = "prose" in element.dataset && /^".*"$/.test(text) ? JSON.parse(text) : text;
      element.classList.remove("soft");
    });
  } catch (error) {
    found.forEach(element => element.title = error.message);
  }
};
const encode = async form => {
  for (const field of form.querySelectorAll("[data-encodes]")) {
    const text = form.elements[field.dataset.encodes].value.trim();
    const bytes = String.fromCharCode(...new TextEncoder().encode(text));
    const payload = { metadata: { encoding: btoa("json/plain") }, data: btoa(bytes) };
    if (text) field.value = JSON.stringify(await ask("encode", [payload]));
  }
  form.dataset.encoded = "";
  form.requestSubmit();
};

// Saved views are links, which this browser keeps for the namespace.
const key = "everspan-views-" + page.namespace;
const views = () => JSON.parse(localStorage.getItem(key) ?? "[]");
const keep = all => { localStorage.setItem(key, JSON.stringify(all)); list(); };
const save = name => {
  const address = new URL(location);
  address.searchParams.set("title", name);
  for (const own of ["after", "back", "skipped"]) address.searchParams.delete(own);
  keep([...views().filter(view => view.name !== name), { name, to: address.pathname + address.search }]);
};
const list = () => {
  const menu = $("[data-views] ul");
  if (!menu) return;
  menu.querySelectorAll("[data-own]").forEach(item => item.remove());
  for (const { name, to } of views()) {
    const [item, link, button] = ["li", "a", "button"].map(tag => document.createElement(tag));
    item.dataset.own = "";
    // Only pages of this server are links here, whatever is in the browser's storage.
    link.href = to.startsWith(root) ? to : root;
    link.textContent = name;
    Object.assign(button, { type: "button", className: "copy", textContent: "×" });
    button.setAttribute("aria-label", `Forget ${name}`);
    button.onclick = () => keep(views().filter(view => view.name !== name));
    item.append(link, button);
    menu.append(item);
  }
  const item = parsed(`<li data-own><form><input class="field" name="name" required
    placeholder="Name" aria-label="Name of this view"><button class="button less">Save</button></form></li>`);
  menu.append(item);
};

// "/" goes to the filter; "j" and "k" go through the list's links.
addEventListener("keydown", event => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches("input, textarea, select")) return;
  if (event.key === "/") {
    event.preventDefault();
    $("[data-find]")?.focus();
  } else if (event.key === "j" || event.key === "k") {
    const links = [...document.querySelectorAll(".list tbody tr a:first-of-type:not(.aside)")].filter(link => link.offsetParent);
    const at = links.indexOf(document.activeElement);
    links[event.key === "j" ? Math.min(at + 1, links.length - 1) : Math.max(at - 1, 0)]?.focus();
  }
});

follow();
decode();
list();
