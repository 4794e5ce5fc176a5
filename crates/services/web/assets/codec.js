// The codec server decodes what Everspan cannot read, and encodes what the reader types. Everspan gets neither text.
// `pieces/encoded.rs` makes the templates.
const codec = (() => {
  const [BATCH_COUNT_MAX, BATCH_BYTES_MAX, SHOWN_MAX] = [200, 1 << 19, 16 << 10];
  const [TIMEOUT_MS, RETRY_MS] = [20_000, 10_000];
  const settings = document.body.dataset;
  const tokenAddress = new URL("codec-token", document.currentScript.src);

  // Each call fetches the token, since the server may have to renew it.
  const authorization = async () => {
    if (!settings.codecToken) return {};
    const body = new URLSearchParams({ "form-token": settings.codecToken });
    const header = await fetch(tokenAddress, { method: "POST", body }).then(response => response.json()).catch(() => {
      throw new Error("The codec server needs your token: reload the page to sign in");
    });
    return header.authorization ? header : {};
  };

  const call = async (operation, given) => {
    const address = new URL(settings.codec);
    address.pathname = address.pathname.replace(/\/?$/, "/" + operation);
    const response = await fetch(address, {
      method: "POST",
      credentials: settings.codecCredentials ?? "same-origin",
      headers: { "content-type": "application/json", "x-namespace": settings.namespace, ...await authorization() },
      body: JSON.stringify({ payloads: given }),
      signal: AbortSignal.timeout(TIMEOUT_MS),
    }).catch(() => {
      throw new Error(`The codec server at ${address.origin} is not responding, or does not allow this origin (CORS)`);
    });
    const { ok, status } = response;
    const isAboutPayload = [400, 413, 422, 500].includes(status);
    if (!ok) throw Object.assign(new Error(`The codec server returned status ${status}`), { isAboutPayload });
    const made = (await response.json().catch(() => null))?.payloads;
    const isPayload = one => payloads.attempt(() => [one.data ?? "", ...Object.values(one.metadata ?? {})].map(atob));
    if (!Array.isArray(made) || made.length !== given.length || !made.every(isPayload))
      throw new Error("The codec server's response is invalid");
    return made;
  };

  const encode = async given => settings.codec && given.length ? call("encode", given) : given;

  // Gives a payload or an error for each. One that the codec cannot read must not hide the others, so a batch is halved.
  const decode = async given => {
    if (!settings.codec || !given.length) return given;
    const bytes = given.reduce((sum, payload) => sum + payload.data.length, 0);
    if (given.length === 1 || given.length <= BATCH_COUNT_MAX && bytes <= BATCH_BYTES_MAX) {
      try {
        return await call("decode", given);
      } catch (error) {
        if (given.length === 1 || !error.isAboutPayload) return given.map(() => error);
      }
    }
    const half = given.length >> 1;
    return [...await decode(given.slice(0, half)), ...await decode(given.slice(half))];
  };

  // Texts and references to payloads, in turn.
  const parse = template => template.split("~1").map(part => part.replaceAll("~0", "~")).map((part, n) => {
    if (n % 2 === 0) return part;
    const reference = JSON.parse(part);
    return { ...reference, key: JSON.stringify(reference.payload) };
  });

  const folded = text => {
    if (typeof text !== "string" || text.length <= SHOWN_MAX) return text;
    const button = payloads.element("button", "button less", `All ${payloads.size(new Blob([text]).size)}`);
    const head = payloads.element("span", "", text.slice(0, SHOWN_MAX) + "…\n", button);
    Object.assign(button, { type: "button", onclick: () => head.replaceWith(text) });
    return head;
  };

  // The results for the payloads on the page, by their keys, and the template that each element shows.
  let results = new Map();
  const filled = new WeakMap();

  // For an element whose attributes were just updated. Details and heartbeats change often, and would flicker if they
  // did not stay until the next are decoded.
  const keepsContent = element => {
    const [old, next] = [filled.get(element), element.dataset.encoded];
    if (old && next && (old === next || element.closest("#about, #running"))) return true;
    filled.delete(element);
    return false;
  };

  // Fills the templates whose payloads are decoded, and returns the keys that still need the codec.
  const fill = () => {
    const used = new Map();
    for (const attribute of ["", "title", "data-copy"]) {
      const source = "data-encoded" + (attribute && "-" + attribute);
      for (const element of document.querySelectorAll(`[${source}]`)) {
        const template = element.getAttribute(source);
        const parts = parse(template);
        const keys = parts.flatMap(part => part.key ?? []);
        keys.forEach(key => used.set(key, results.get(key)));
        if (keys.some(key => !used.get(key)) || !attribute && filled.get(element) === template) continue;
        const hasFailed = key => used.get(key) instanceof Error;
        const content = parts.flatMap(part => {
          if (!part.key) return part;
          return hasFailed(part.key) ? part.fallback : payloads.formats[part.format.name](used.get(part.key), part.format.argument);
        });
        if (attribute) {
          element.setAttribute(attribute, content.join(""));
        } else {
          element.replaceChildren(...element.matches("span") ? content.filter(Boolean).map(folded) : content);
          filled.set(element, !keys.some(hasFailed) && template);
        }
      }
    }
    results = used;
    return [...used.keys()].filter(key => !used.get(key));
  };

  let isDecoding, retry, retryMs = RETRY_MS;
  const show = async () => {
    if (!settings.codec) return;
    const keys = fill();
    if (isDecoding) return;
    if (keys.length) {
      isDecoding = true;
      (await decode(keys.map(key => JSON.parse(key)))).forEach((result, n) => results.set(keys[n], result));
      isDecoding = false;
      return show();
    }
    const errors = [...results.values()].filter(result => result instanceof Error);
    const strip = document.getElementById("codec");
    strip.hidden = !errors.length;
    if (!errors.length) return void (retryMs = RETRY_MS);
    const count = errors.length === 1 ? "1 payload stays" : `${errors.length} payloads stay`;
    strip.lastElementChild.textContent = `${count} encoded. ${errors[0].message}`;
    retry ??= setTimeout(() => {
      [retry, retryMs] = [undefined, retryMs * 2];
      results.forEach((result, key) => result instanceof Error && results.delete(key));
      show();
    }, retryMs);
  };

  // The payloads for a field. None if the server wrote its text, and so knows them. A refused form has the user's text.
  const encodeField = async field => {
    if (field.value === field.defaultValue) {
      // Stored payloads go back as they are: their text may not say all, as with bytes or Protobuf.
      const parts = parse(field.dataset.encoded ?? "");
      const isTyped = !field.dataset.encoded && field.form.querySelector(".refused, .wrong") && payloads.attempt(() => payloads.typed(field.value));
      if (!isTyped && parts.every(part => part.key || !part.trim())) return parts.flatMap(part => part.payload ?? []);
    }
    return encode(payloads.typed(field.value));
  };

  // A text is encoded once, so that a form that is sent again is the same form.
  const encodedTexts = new WeakMap();
  const encodeForm = async form => {
    for (const hidden of settings.codec ? form.querySelectorAll("[data-encodes]") : []) {
      const field = form.elements[hidden.dataset.encodes];
      const text = field.value;
      if (encodedTexts.get(field)?.text !== text) encodedTexts.set(field, { text, made: encodeField(field) });
      const made = await encodedTexts.get(field).made.catch(error => {
        encodedTexts.delete(field);
        throw error;
      });
      hidden.value = made.length ? JSON.stringify({ payloads: made }) : "";
    }
  };
  addEventListener("formdata", ({ target, formData }) => {
    for (const hidden of target.querySelectorAll("[data-encodes]"))
      if (hidden.value) formData.set(hidden.dataset.encodes, "");
  }, true);

  return { decode, encode, encodeForm, keepsContent, show };
})();
