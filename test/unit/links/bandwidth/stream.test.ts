import { expect, test } from "bun:test";
import { closedGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { localTransport } from "../../../../src/host/local.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { arrivalRate, PROBE_PORT, stream } from "../../../../src/links/bandwidth/stream.ts";

/** Every 50 ms, at this many Mbit/s. */
const samples = (ms: number, mbit: (ms: number) => number) => {
  let bytes = 0;
  return Array.from({ length: ms / 50 }, (_, index) => {
    bytes += (mbit(index * 50) * 50_000) / 8;
    return { ms: 1_000_000 + index * 50, bytes };
  });
};

test("the rate of a stream is that of its later half, when it is at full speed", () => {
  expect(arrivalRate(samples(3_000, (ms) => Math.min(100, ms / 10)))).toBeCloseTo(100);
});

test("one burst out of a queue does not count", () => {
  expect(arrivalRate(samples(3_000, (ms) => (ms === 2_000 ? 400 : 10)))).toBeCloseTo(10);
});

test("a link that is too fast to sample still gets a rate", () => {
  expect(arrivalRate(samples(400, () => 4_000))).toBeCloseTo(4_000);
});

test("no rate is calculated if almost nothing arrived", () => {
  expect(arrivalRate([])).toBeUndefined();
  expect(arrivalRate(samples(50, () => 1))).toBeUndefined();
});

const host = openHost(localTransport("here"), closedGate, noJournal);

test("the sender and the receiver work between two addresses of this machine", async () => {
  const [from, to] = ["127.0.0.1", "127.0.0.2"].map((address) => ({ host, address }));
  if (!from || !to) throw new Error("two ends");
  // The size ends the stream, also on a busy machine.
  const limits = { seconds: 60, megabytes: 20 };
  const { mbit, sentMegabytes } = await stream(from, { ...to }, limits);
  expect(sentMegabytes).toBeGreaterThan(19);
  expect(sentMegabytes).toBeLessThan(21);
  expect(mbit).toBeGreaterThan(0);
}, 300_000);

test("without an address to listen on, the error names the port", async () => {
  const far = { host, address: "192.0.2.1" };
  const near = { host, address: "127.0.0.1" };
  const failed = stream(near, far, { seconds: 0, megabytes: 0 });
  await expect(failed).rejects.toThrow(`cannot connect from here to here on TCP ${PROBE_PORT}`);
}, 300_000);
