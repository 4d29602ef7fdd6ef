import { expect, test } from "bun:test";
import { claimsFor } from "../../sim/space-contract.ts";
import { simulateSpace } from "../../sim/space-subject.ts";

test.each(["thin", "zfs"] as const)(
  "the simulated %s pool has the space that the contract claims",
  async (kind) => {
    const seen = await simulateSpace(kind);

    // A new simulated volume on ZFS has one small block.
    const rounded = seen.map((one) => ({
      ...one,
      figures: { used: Math.round(one.figures.used ?? Number.NaN) },
    }));
    expect<unknown>(rounded).toEqual(claimsFor(kind));
  },
);
