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
  if (old.hasAttribute("data-scripted")) return;
  const isOurs = name => name !== "open" && name !== "checked";
  for (const { name, value } of next.attributes)
    if (isOurs(name) && old.getAttribute(name) !== value) old.setAttribute(name, value);
  for (const { name } of [...old.attributes])
    if (isOurs(name) && !next.hasAttribute(name)) old.removeAttribute(name);
  if (codec.keepsContent(old)) return;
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

const showPayloads = () => codec.show().then(workflowStream.update);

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
      if (old && !isSelected(old)) patch(old, times.localize(parsed(html)));
    }
    showPayloads();
  };
  stream.onopen = () => lost("");
  // The server looks again at who reads. It may renew the session meanwhile.
  stream.addEventListener("again", follow);
  stream.addEventListener("over", event => { stream.close(); lost(age() + JSON.parse(event.data)); });
  stream.addEventListener("trouble", event => lost(age() + JSON.parse(event.data)));
  stream.onerror = () => {
    lost(age() + "The server is not responding; retrying");
    if (stream.readyState === EventSource.CLOSED) retry = setTimeout(follow, 5000);
  };
};
document.addEventListener("visibilitychange", follow);
addEventListener("beforeunload", () => stream?.close());

// A form does not wait for a slow worker to name its handlers, so they arrive afterwards.
const suggest = async () => {
  const from = $("#names")?.dataset.from;
  if (!from) return;
  const html = await fetch(from).then(answer => answer.text(), () => "");
  const names = new DOMParser().parseFromString(html, "text/html").querySelector("#names");
  if (names) $("#names")?.replaceWith(names);
  showPayloads();
};

// Goes to another address of the same page, without a jump.
const here = () => location.pathname + location.search;
let shown = here();
const swap = async address => {
  const answer = await fetch(address, { headers: { accept: "text/html" } });
  const next = new DOMParser().parseFromString(await answer.text(), "text/html");
  history.pushState(null, "", address);
  shown = here();
  patch($("#main"), times.localize(next.querySelector("#main")));
  page.live = next.body.dataset.live ?? "";
  follow();
  showPayloads();
};
addEventListener("popstate", () => here() === shown || location.reload());

// Over plain HTTP, only localhost has `navigator.clipboard`.
const copy = text => {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  document.oncopy = event => {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  };
  document.execCommand("copy");
  document.oncopy = null;
};

// Safari writes to the clipboard only during the click, so it gets a promise of the text.
const copyFetched = async address => {
  const text = fetch(address).then(response => {
    if (!response.ok || !response.headers.get("content-type").startsWith("text/plain")) throw new Error("no text");
    return response.text();
  });
  if (!navigator.clipboard?.write) return copy(await text);
  const blob = text.then(whole => new Blob([whole], { type: "text/plain" }));
  return navigator.clipboard.write([new ClipboardItem({ "text/plain": blob })]);
};

addEventListener("click", async event => {
  const button = event.target.closest("[data-copy], [data-copy-from]");
  if (button) {
    const { copy: text, copyFrom } = button.dataset;
    // If a large text cannot be copied, its own page shows the text or the error.
    await (copyFrom ? copyFetched(copyFrom).catch(() => location.assign(copyFrom)) : copy(text));
    button.classList.add("done");
    setTimeout(() => button.classList.remove("done"), 1000);
  }
  const link = event.target.closest("a[data-swap]");
  if (link && !event.ctrlKey && !event.metaKey && !event.shiftKey) {
    event.preventDefault();
    const opensStep = link.hash === "#step";
    await swap(link.href);
    if (opensStep) $("#step")?.scrollIntoView({ block: "nearest" });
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
  if (!event.target.matches("[data-reloads]")) return;
  const address = new URL(location);
  address.searchParams.set(event.target.name, event.target.value);
  location = address;
});

// A suggested name chooses its kind, unless both kinds have it.
addEventListener("input", ({ target }) => {
  const kinds = [...target.list?.querySelectorAll("[data-kind] option") ?? []]
    .filter(option => option.value === target.value.trim()).map(option => option.closest("[data-kind]").dataset.kind);
  if (kinds.length === 1) target.form.elements.kind.value = kinds[0];
});

// A second click on the same form does nothing. The guard ends by itself, since a download leaves the page open.
const REPEAT_MS = 10_000;
let submitted;
const isRepeated = form => {
  const fields = [...form.elements].filter(field => !field.matches("[name=form-id], [data-encodes]"));
  const content = JSON.stringify([form.getAttribute("action"), fields.map(field => [field.value, field.checked])]);
  if (submitted?.content === content && Date.now() < submitted.until) return true;
  submitted = { content, until: Date.now() + REPEAT_MS };
  return false;
};
// A reader who goes back to a form means to send another one, unless that form had failed.
addEventListener("pageshow", event => {
  if (!event.persisted && performance.getEntriesByType("navigation")[0]?.type !== "back_forward") return;
  // The reader may have signed out since. Some browsers keep a page in memory although it must not be stored.
  if (event.persisted && $("#sign-out")) {
    document.body.replaceChildren();
    return location.reload();
  }
  // These show what the page is about, and not the choice that led away from it.
  for (const select of document.querySelectorAll("select[data-reloads], [data-auto] select"))
    select.selectedIndex = Math.max(0, [...select.options].findIndex(option => option.defaultSelected));
  submitted = undefined;
  for (const field of document.querySelectorAll("[name=form-id]"))
    if (!field.form.querySelector(".refused")) field.value = crypto.getRandomValues(new Uint32Array(4)).join("-");
});

const refuse = (form, reason) => {
  submitted = undefined;
  form.querySelector(".refused")?.remove();
  const strip = parsed(`<p class="strip refused" role="alert"></p>`);
  strip.textContent = `${reason}. Nothing was sent.`;
  form.querySelector(".acts").before(strip);
};

// Proxies often refuse an address of 8 kB.
const ADDRESS_MAX = 4000;

addEventListener("submit", async event => {
  const form = event.target;
  const isPost = form.method === "post";
  if (isPost && isRepeated(form)) return event.preventDefault();
  if (isPost && !(page.codec && form.querySelector("[data-encodes]"))) return;
  event.preventDefault();
  if (form.matches(".views form")) return save(form.elements.name.value);
  try {
    await codec.encodeForm(form);
  } catch (error) {
    return refuse(form, error.message);
  }
  const token = form.querySelector("[data-if-long]");
  if (token && addressOf(form).href.length > ADDRESS_MAX) {
    form.append(token.content);
    Object.assign(form, { method: "post", action: location.pathname });
  }
  if (form.method === "post") form.submit();
  else if (form.matches("[data-swap]")) await swap(addressOf(form));
  else location = addressOf(form);
});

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
  if (event.key === "Escape") for (const menu of document.querySelectorAll(".menu[open]")) {
    menu.open = false;
    menu.querySelector("summary").focus();
  }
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
showPayloads();
suggest();
list();
