import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { isShortRun } from "../../slice.ts";
import { cpuMsOf } from "../cpu-time.ts";
import { PARSERS } from "./parsers.ts";
import { anyText, survives } from "./texts.ts";

test.each(Object.entries(PARSERS))(
  "%s: whatever stands there is read, or refused in words",
  async (_, [sample, read]) => {
    await fc.assert(fc.property(anyText(sample), (text) => void survives(() => read(text))));
  },
);

/** What nobody would notice; what takes a second line by line or word by word takes hours when it goes by pairs. */
const LONGEST_MS = 1_000;

test.each(Object.entries(PARSERS))(
  "%s: 1 MB from a hostile host is read within a second",
  async (_, [sample, read]) => {
    const lines = sample.match(/[^\n]*\n|[^\n]+/g) ?? [];
    for (const [index, line] of lines.entries()) {
      const many = line.repeat(Math.ceil(1_000_000 / line.length));
      expectQuick(read, [...lines.slice(0, index), many, ...lines.slice(index + 1)].join(""));
    }
    const stretched = fc.tuple(
      fc.nat(sample.length),
      fc.oneof(
        fc.constantFrom(" ", "\t", "\n"),
        fc.nat(sample.length).map((at) => sample.slice(at, at + 5) || "x"),
      ),
    );
    await fc.assert(
      fc.property(stretched, ([at, piece]) => {
        const filled = piece.repeat(Math.ceil(100_000 / piece.length));
        expectQuick(read, sample.slice(0, at) + filled + sample.slice(at));
      }),
      // To shrink a slow one would take longer than anybody waits.
      { numRuns: isShortRun() ? 4 : 20, endOnFailure: true },
    );
  },
  300_000,
);

test.each(Object.entries(PARSERS))(
  "%s: a line that ends early in one long word or gap is read within a second",
  (_, [sample, read]) => {
    // The random test above rarely hits these places, at which a pattern finds no end and backtracks.
    for (const { index } of sample.matchAll(/^|(?<=[:=])/gm)) {
      const rest = sample.slice(index).replace(/^.*/, "");
      for (const piece of ["x", " "]) expectQuick(read, sample.slice(0, index) + piece.repeat(50_000) + rest);
    }
  },
  300_000,
);

/** Once slow may be this machine; twice is the parser. */
function expectQuick(read: (text: string) => unknown, text: string): void {
  const time = () => cpuMsOf(() => survives(() => read(text)));
  const ms = time();
  expect(ms > LONGEST_MS ? time() : ms).toBeLessThan(LONGEST_MS);
}
