/** The cost of going from one stop to another. It may depend on the direction, and may be infinite. */
export type TourCost = (from: number, to: number) => number;

/** With more stops, the exact search would need seconds and gigabytes. */
export const EXACT_STOPS = 12;

export function tourLength(tour: readonly number[], cost: TourCost): number {
  return tour.reduce((sum, stop, i) => sum + cost(stop, tour[(i + 1) % tour.length] ?? stop), 0);
}

/**
 * Finds the shortest closed tour through the stops 0 to count - 1 with the Held-Karp algorithm. The tour starts at 0.
 * Throws RangeError for more than EXACT_STOPS stops.
 */
export function exactTour(count: number, cost: TourCost): number[] {
  if (count > EXACT_STOPS) throw new RangeError(`an exact tour of ${count} stops`);
  if (count < 3) return Array.from({ length: count }, (_, i) => i);
  const others = count - 1; // Stop p > 0 is bit p - 1 of a set.
  const sets = 1 << others;
  const best = new Float64Array(sets * others).fill(Number.POSITIVE_INFINITY);
  const before = new Int8Array(sets * others).fill(-1);
  for (let last = 0; last < others; last++) best[(1 << last) * others + last] = cost(0, last + 1);
  for (let set = 1; set < sets; set++) {
    for (let last = 0; last < others; last++) {
      const sofar = best[set * others + last] ?? Number.POSITIVE_INFINITY;
      if (sofar === Number.POSITIVE_INFINITY) continue;
      for (let next = 0; next < others; next++) {
        if (set & (1 << next)) continue;
        const at = (set | (1 << next)) * others + next;
        const length = sofar + cost(last + 1, next + 1);
        if (length < (best[at] ?? 0)) {
          best[at] = length;
          before[at] = last;
        }
      }
    }
  }
  const all = sets - 1;
  let last = 0;
  let shortest = Number.POSITIVE_INFINITY;
  for (let end = 0; end < others; end++) {
    const length = (best[all * others + end] ?? 0) + cost(end + 1, 0);
    if (length < shortest) [shortest, last] = [length, end];
  }
  const tour: number[] = [];
  for (let set = all; last >= 0;) {
    tour.push(last + 1);
    const previous = before[set * others + last] ?? -1;
    set &= ~(1 << last);
    last = previous;
  }
  return [0, ...tour.reverse()];
}

/**
 * Improves the tour `start` by reversing stretches for as long as that shortens it (2-opt). It serves rings with more
 * than EXACT_STOPS nodes, which are rare over a WAN.
 */
export function searchTour(start: readonly number[], cost: TourCost): number[] {
  const tour = [...start];
  while (reverseStretches(tour, cost)) {
    // Each pass changes the tour in place.
  }
  return tour;
}

/** A smaller gain is a rounding error. */
const GAIN = 1e-9;

/** Reverses, in place, each stretch that is shorter backwards. Returns false if there was none. */
function reverseStretches(tour: number[], cost: TourCost): boolean {
  const n = tour.length;
  const at = (i: number) => tour[i < n ? i : i - n] ?? 0;
  let helped = false;
  for (let i = 0; i < n - 1; i++) {
    let turned = 0; // This is the extra cost of the stretch when it is reversed.
    for (let j = i + 2; j < n; j++) {
      turned += cost(at(j), at(j - 1)) - cost(at(j - 1), at(j));
      const now = cost(at(i), at(i + 1)) + cost(at(j), at(j + 1));
      if (cost(at(i), at(j)) + cost(at(i + 1), at(j + 1)) + turned - now >= -GAIN) continue;
      tour.splice(i + 1, j - i, ...tour.slice(i + 1, j + 1).reverse());
      turned = -turned;
      helped = true;
    }
  }
  return helped;
}
