import { expect } from "bun:test";
import { pointsOf } from "../with-points.ts";
import { GUEST, it } from "./history.ts";

it("a replica's virtual size is not listed as its space", async (sim) => {
  await sim.addGuest("100", GUEST);
  expect((await pointsOf(sim)).map(({ kind, bytes }) => [kind, bytes])).toEqual([["replica", undefined]]);
});
