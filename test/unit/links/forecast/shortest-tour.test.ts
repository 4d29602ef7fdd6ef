import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import {
  exactTour,
  searchTour,
  type TourCost,
  tourLength,
} from "../../../../src/links/forecast/shortest-ring.ts";
import { inOrder } from "./meshes.ts";

/** Costs between up to eight places, in which directions differ. */
const costTables = fc.integer({ min: 2, max: 8 }).chain((count) =>
  fc.array(fc.array(fc.integer({ min: 0, max: 300 }), { minLength: count, maxLength: count }), {
    minLength: count,
    maxLength: count,
  }),
);
const costOf =
  (table: readonly (readonly number[])[]): TourCost =>
  (from, to) =>
    table[from]?.[to] ?? 0;

describe("the shortest tour", () => {
  test("exact search finds what trying all orders finds, also where directions differ", async () => {
    await fc.assert(
      fc.property(costTables, (table) => {
        const cost = costOf(table);
        const found = exactTour(table.length, cost);
        expect([...found].sort((a, b) => a - b)).toEqual(inOrder(table.length));
        expect(tourLength(found, cost)).toBe(shortestOfAll(table.length, cost));
      }),
      { numRuns: 60, seed: 1 },
    );
  });

  test("a tour has the same length from wherever it starts", async () => {
    await fc.assert(
      fc.property(costTables, fc.nat(7), (table, turn) => {
        const cost = costOf(table);
        const tour = inOrder(table.length);
        const turned = [...tour.slice(turn), ...tour.slice(0, turn)];
        expect(tourLength(turned, cost)).toBe(tourLength(tour, cost));
      }),
      { numRuns: 50, seed: 1 },
    );
  });

  test("the exact search handles at most twelve hosts", () => {
    expect(() => exactTour(13, () => 1)).toThrow(RangeError);
  });
});

describe("the searched tour", () => {
  test("is within a tenth of the exact one, and never longer than what it began with", () => {
    for (let seed = 1; seed <= 20; seed++) {
      const cost = scattered(12, seed);
      const best = tourLength(exactTour(12, cost), cost);
      const found = searchTour(inOrder(12), cost);
      expect([...found].sort((a, b) => a - b)).toEqual(inOrder(12));
      expect(tourLength(found, cost)).toBeLessThanOrEqual(1.1 * best);
      expect(tourLength(searchTour(exactTour(12, cost), cost), cost)).toBeCloseTo(best, 9);
    }
  });
});

function shortestOfAll(count: number, cost: TourCost): number {
  const rest = (tour: number[]): number =>
    tour.length === count
      ? tourLength(tour, cost)
      : Math.min(
          ...inOrder(count)
            .filter((place) => !tour.includes(place))
            .map((place) => rest([...tour, place])),
        );
  return rest([0]);
}

/** Places in a square by a simple rule, directions differing by up to a tenth. */
function scattered(count: number, seed: number): TourCost {
  const noise = (n: number) => Math.abs(Math.sin(n * 127.1 + seed * 311.7) * 43758.5453) % 1;
  return (a, b) => {
    const distance = Math.hypot(noise(a) - noise(b), noise(a + 100) - noise(b + 100));
    return distance * (0.95 + 0.1 * noise(1000 + a * count + b));
  };
}
