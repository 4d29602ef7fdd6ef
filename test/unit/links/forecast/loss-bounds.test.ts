import { describe, expect, test } from "bun:test";
import {
  lossBounds,
  lossOf,
  UNMEASURED_LOSS,
  UNSEEN_LOSS,
  upperBoundOfNone,
} from "../../../../src/links/forecast/loss.ts";

const link = { rttMs: 50, oneWayMs: 25, jitterMs: 0 };

describe("the loss that pings indicate", () => {
  test("none lost of 40 still allows 7 %, of 36000 less than a hundredth of a per cent", () => {
    expect(upperBoundOfNone(40)).toBeCloseTo(0.072, 3);
    expect(lossOf({ ...link, loss: 0, sent: 36_000, lost: 0 }, "high")).toBeCloseTo(3 / 36_000, 5);
  });

  test("counts as 0.05 % if none was lost, or less after many pings", () => {
    expect(lossOf({ ...link, loss: 0, sent: 40, lost: 0 }, "likely")).toBe(UNSEEN_LOSS);
    expect(lossOf({ ...link, loss: 0 }, "likely")).toBe(UNSEEN_LOSS);
    expect(lossOf({ ...link, loss: 0, sent: 36_000, lost: 0 }, "likely")).toBeLessThan(UNSEEN_LOSS / 10);
  });

  test("has a lower and an upper bound if some were lost", () => {
    const { low, high } = lossBounds({ ...link, loss: 0.05, sent: 200, lost: 10 });
    expect(low).toBeGreaterThan(0.025);
    expect(low).toBeLessThan(0.035);
    expect(high).toBeGreaterThan(0.075);
    expect(high).toBeLessThan(0.09);
  });

  test("unmeasured loss may be several per cent, and loss without a ping count is taken as given", () => {
    expect(lossBounds(link)).toEqual({ low: 0, high: UNMEASURED_LOSS });
    expect(lossBounds({ ...link, loss: 0.02 })).toEqual({ low: 0.02, high: 0.02 });
  });

  test("is never below its lower bound or above its upper bound", () => {
    for (const told of [
      {},
      { loss: 0 },
      { loss: 0.3 },
      { loss: 0, sent: 7, lost: 0 },
      { loss: 0.5, sent: 2, lost: 1 },
    ]) {
      const [low, likely, high] = (["low", "likely", "high"] as const).map((view) =>
        lossOf({ ...link, ...told }, view),
      );
      expect(low ?? 1).toBeLessThanOrEqual(likely ?? 0);
      expect(likely ?? 1).toBeLessThanOrEqual(high ?? 0);
    }
  });
});
