import { expect, test } from "bun:test";
import { lossMeter } from "../../../src/monitor/sampler.ts";

/** Loss on the link to node 2 after each of these samples: seconds, pings, and answers to them. */
function loss(...samples: readonly (readonly [seconds: number, sent: number, back: number])[]) {
  const meter = lossMeter();
  return samples.map(([seconds, sent, back]) => {
    const stats = [
      `stats.knet.node2.link0.tx_ping_packets (u64) = ${sent}`,
      `stats.knet.node2.link0.rx_pong_packets (u64) = ${back}`,
    ];
    meter.add("pve1", stats.join("\n"), seconds * 1_000);
    const pings = meter.pings("pve1").get(2);
    return pings && Math.round((100 * pings.lost) / pings.sent);
  });
}

test("pings that got no answer are loss", () => {
  expect(loss([0, 1_000, 1_000], [60, 1_120, 1_096], [120, 1_240, 1_192])).toEqual([undefined, 19, 20]);
});

test("an outage of the other node does not count as packet loss, during it or afterwards", () => {
  const isOff = [
    [0, 1_000, 1_000],
    [60, 1_120, 1_110],
    [75, 1_150, 1_110],
    [90, 1_180, 1_110],
  ] as const;
  expect(loss(...isOff, [95, 1_190, 1_112], [155, 1_310, 1_232])).toEqual([
    undefined,
    8,
    undefined,
    undefined,
    undefined,
    0,
  ]);
});
