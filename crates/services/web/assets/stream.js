// Joins the items of a workflow's stream into a text for each topic. `pages/stream.rs` serves the batches.
const workflowStream = (() => {
  const [TOPICS_MAX, ITEMS_MAX, TEXT_MAX] = [20, 20_000, 200_000];
  const [QUERIES_APART_MS, RETRY_MS, QUERY_RETRY_MS] = [1000, 5000, 30_000];
  const { attempt, element } = payloads;
  const section = document.getElementById("stream");
  const pause = ms => new Promise(resolve => setTimeout(resolve, ms));
  const many = (n, one) => `${n.toLocaleString("en")} ${one}${n === 1 ? "" : "s"}`;

  // The fields of a Protobuf message that has only bytes and messages, with their numbers.
  const fields = binary => {
    const found = [];
    for (let at = 0; at < binary.length;) {
      const tag = binary.charCodeAt(at++);
      let length = 0;
      for (let weight = 1, byte = 128; byte >= 128; weight *= 128) {
        byte = binary.charCodeAt(at++);
        length += byte % 128 * weight;
      }
      if (tag % 8 !== 2 || !(at + length <= binary.length)) throw new Error("no payload");
      found.push([tag >> 3, binary.slice(at, at += length)]);
    }
    return found;
  };

  // The text in an event of Pydantic AI. A call of a tool gets a line, and other events show nothing.
  const agentPiece = ({ event_kind: kind, part, delta }) => {
    if (kind === "part_delta" && delta?.part_delta_kind === "text") return delta.content_delta;
    if (kind === "part_start" && part?.part_kind === "text") return part.content;
    if (kind === "part_end" && part?.part_kind === "text") return "\n";
    if (kind !== "function_tool_call") return "";
    return `→ ${part?.tool_name}(${typeof part?.args === "string" ? part.args : JSON.stringify(part?.args ?? {})})\n`;
  };

  // An item is a payload in Base64. Strings and the deltas of language models are pieces of a text.
  const readItem = data => {
    const payload = { metadata: {} };
    for (const [number, bytes] of fields(atob(data))) {
      if (number === 2) payload.data = btoa(bytes);
      if (number !== 1) continue;
      const entry = new Map(fields(bytes));
      payload.metadata[entry.get(1)] = btoa(entry.get(2) ?? "");
    }
    const [value, line] = [payloads.value(payload), payloads.compact(payload)];
    const bytes = payloads.encoding(payload) === "binary/plain" && value === undefined ? line : undefined;
    const ofAgent = typeof value?.event_kind === "string" ? agentPiece(value) : undefined;
    return { line, piece: [ofAgent, value, value?.delta, value?.text, bytes].find(one => typeof one === "string") };
  };

  const add = (run, batch) => {
    if (!Array.isArray(batch?.items)) return void run.unread++;
    // The workflow drops a batch that a publisher sends again.
    if (batch.publisher_id && batch.sequence <= run.sequences.get(batch.publisher_id)) return;
    run.sequences.set(batch.publisher_id, batch.sequence);
    for (const entry of batch.items) {
      const name = typeof entry?.topic === "string" ? entry.topic : "";
      if (!run.topics.has(name)) run.topics.set(name, { published: [], polled: new Map() });
      const item = attempt(() => readItem(entry.data)) ?? { line: "An item that is not a payload" };
      if ("next_offset" in batch) run.topics.get(name).polled.set(entry?.offset ?? 0, item);
      else run.topics.get(name).published.push(item);
    }
  };

  // Signals lack what the workflow published itself, and polls lack what nobody read. Each has the right order.
  // So the text is what was polled, followed by the signals that came after the last poll.
  const itemsOf = ({ published, polled }) => {
    const read = [...polled].sort(([a], [b]) => a - b).map(([, item]) => item);
    const signaled = new Set(published.map(item => item.line));
    let [matched, startsLate] = [0, false];
    for (const { line } of read) {
      if (published[matched]?.line === line) matched++;
      else startsLate ||= matched < published.length && signaled.has(line);
    }
    if (!startsLate) return read.concat(published.slice(matched));
    return published.length > read.length ? published : read;
  };

  const joined = items => {
    // Pieces of prose bring their spaces, if their script has any. Others, such as states, get a line each.
    const isProse = items.some(({ piece }) => /^\s|\s$|[\p{sc=Han}\p{sc=Hiragana}\p{sc=Thai}]/u.test(piece ?? ""));
    const flows = item => isProse && item.piece !== undefined;
    return items.map((item, n) => (n && !(flows(item) && flows(items[n - 1])) ? "\n" : "") + (item.piece ?? item.line)).join("");
  };

  let current;
  const draw = () => {
    const [header, list, remarks] = section.children;
    const showsItems = header.querySelector("input").checked;
    for (const [name, topic] of [...current.topics].slice(0, TOPICS_MAX)) {
      topic.element ??= list.appendChild(element("div", "topic", element("p", "small"), element("div", "data", "")));
      const [title, box] = topic.element.children;
      const all = itemsOf(topic);
      const items = all.slice(-ITEMS_MAX);
      const whole = showsItems ? items.map(item => item.line).join("\n") : joined(items);
      const text = whole.slice(-TEXT_MAX);
      const cut = text.length < whole.length || items.length < all.length ? "; only the end is shown" : "";
      title.replaceChildren(element("b", "", name), " ", element("span", "soft", many(all.length, "item") + cut));
      const isAtEnd = box.scrollTop + box.clientHeight >= box.scrollHeight - 4;
      // Appending keeps the reader's selection.
      const node = box.firstChild;
      if (text.startsWith(node.data)) node.appendData(text.slice(node.length));
      else node.data = text;
      if (isAtEnd) box.scrollTop = box.scrollHeight;
    }
    remarks.textContent = [
      !current.topics.size && !current.unread && "No items yet.",
      current.topics.size > TOPICS_MAX && `And ${many(current.topics.size - TOPICS_MAX, "more topic")}.`,
      current.unread && `Not shown: ${many(current.unread, "message")} that the web UI cannot decode.`,
      current.isTruncated && "The workflow has dropped earlier items, so some may be missing.",
      current.history.error && `The text may be out of date. ${current.history.error}.`,
      current.worker.error && "No worker returned the stream, so items published by the workflow may be missing.",
    ].filter(Boolean).join(" ");
    section.hidden = false;
  };

  const fetchBatches = async (run, parameters) => {
    const response = await fetch(`${run.address}?${new URLSearchParams(parameters)}`);
    if (!response.ok || response.headers.get("content-type") !== "application/json")
      throw new Error("The server did not return the stream");
    const { error, last, payloads: given } = await response.json();
    if (error !== undefined) throw new Error(error);
    const decoded = await codec.decode(given);
    const failure = decoded.find(one => one instanceof Error && !one.isAboutPayload);
    if (failure) throw failure;
    return { last, batches: decoded.map(one => one instanceof Error ? undefined : payloads.value(one)) };
  };

  const readHistory = async run => {
    const { last, batches } = await fetchBatches(run, { after: run.history.events });
    if (last <= run.history.events) throw new Error("The server lacks the latest events");
    batches.forEach(batch => add(run, batch));
    run.history.events = last;
  };

  const queryWorker = async run => {
    const events = run.events;
    const input = await codec.encode(payloads.typed(JSON.stringify({ topics: [], from_offset: run.offset })));
    const { batches: [batch] } = await fetchBatches(run, { poll: JSON.stringify({ payloads: input }) });
    if (!Number.isInteger(batch?.next_offset)) throw new Error("The worker's response is invalid");
    batch.items ??= [];
    add(run, batch);
    run.isTruncated ||= batch.next_offset - batch.items.length > run.offset;
    run.offset = batch.next_offset;
    if (!batch.more_ready) run.worker.events = events;
  };

  // Reads one source until it has caught up with the run's events.
  const catchUp = async (run, source, read, apartMs, retryMs) => {
    if (source.isReading) return;
    source.isReading = true;
    while (run === current && source.events < run.events && !document.hidden) {
      source.error = await read(run).then(() => "", error => error.message || "It cannot be read");
      draw();
      await pause(source.error ? retryMs : apartMs);
    }
    source.isReading = false;
  };

  const update = () => {
    const source = document.getElementById("stream-source");
    if (!source || !section) return;
    const { address, events } = source.dataset;
    if (current?.address !== address) {
      const [history, worker] = [{ events: 0 }, { events: 0 }];
      current = { address, history, worker, topics: new Map(), sequences: new Map(), offset: 0, unread: 0 };
      section.children[1].replaceChildren();
      section.hidden = true;
    }
    current.hasStream ||= source.textContent !== "";
    if (!current.hasStream) return;
    current.events = Number(events);
    catchUp(current, current.history, readHistory, 0, RETRY_MS);
    catchUp(current, current.worker, queryWorker, QUERIES_APART_MS, QUERY_RETRY_MS);
  };
  section?.addEventListener("change", draw);

  return { update };
})();
