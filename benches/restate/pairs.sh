#!/usr/bin/env bash
# Compares the CPU time of Everspan and Restate at full load: benches/restate/pairs.sh SERVER [PAIRS] [CALLS] [CALLERS]
# The servers alternate, and start with new data each time. Needs Go, and what run.sh needs.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
binary=${1:?usage: pairs.sh SERVER [PAIRS] [CALLS] [CALLERS]} pairs=${2:-3} calls=${3:-10000} callers=${4:-64}
port=${EVERSPAN_BENCH_PORT:-17700}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
go build -C "$here/../go" -o "$work/driver" .

everspan() (
    set -e
    rm -rf "$work/data"
    env -i "$binary" dev --data-dir "$work/data" --port "$port" --http-port $((port + 1)) --log-level warn >"$work/log" &
    server=$!
    trap 'kill $server 2>/dev/null; wait' EXIT
    until curl -sf --noproxy '*' "127.0.0.1:$((port + 1))/readyz" >/dev/null; do kill -0 $server; sleep 0.2; done
    drive() { "$work/driver" -address "127.0.0.1:$port" -pid $server -n "$1" -c "$callers"; }
    drive 1000 >/dev/null
    drive "$calls"
)

restate() { "$here/run.sh" "$calls" "$callers"; }

for pair in $(seq "$pairs"); do
    if ((pair % 2)); then order="everspan restate"; else order="restate everspan"; fi
    for name in $order; do
        $name >"$work/$name"
        echo "pair $pair, $name: $(cat "$work/$name")"
    done
    grep -ohE '[0-9.]+ ms CPU each' "$work/everspan" "$work/restate" |
        awk 'NR == 1 {own = $1} NR == 2 {print own / $1}' >>"$work/ratios"
done
sort -g "$work/ratios" | awk '{r[NR] = $1} END {
    median = (r[int((NR + 1) / 2)] + r[int(NR / 2) + 1]) / 2
    printf "CPU time relative to Restate: median %.2f, range %.2f-%.2f\n", median, r[1], r[NR]
}'
