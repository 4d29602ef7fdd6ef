import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { run } from "../../../src/host/run.ts";
import { trim, unix } from "../../../src/host/unix-text.ts";

const unit = fc.constantFrom(..."ab#[.-$ \t\n\n\r\v\f\u0085\u00a0\u2028\u2029\u3000\ufeff");
const texts = await fc.sample(fc.string({ unit, maxLength: 12 }), { numRuns: 500, seed: 1 });

/** Puts brackets around each match, as Perl finds them in the bytes of each text. */
async function markedByPerl({ source, flags }: RegExp): Promise<string[]> {
  const script = "$/ = chr 0; while (<STDIN>) { chomp; s/$ARGV[0]/<$&>/g; print $_, $/ }";
  const { stdout } = await run(["perl", "-e", script, `(?${flags.replace("g", "")}:${source})`], {
    input: texts.map((text) => `${text}\0`).join(""),
    timeoutMs: 20_000,
  });
  return stdout.split("\0").slice(0, -1);
}

test.each([/^#.*$/gm, /^\[/gm, /a$/gm, /^a/g, /a.+/gs, /\s+/g, /\S+/g, /[^\s#-]+/g, /[.$^]\.?/gm])(
  "%p matches what it matches in Perl",
  async (pattern) => {
    expect(texts.map((text) => text.replace(unix(pattern), "<$&>"))).toEqual(await markedByPerl(pattern));
  },
);

test("two uses of a global pattern do not share a position", () => {
  expect([unix(/a/g).test("a"), unix(/a/g).test("a")]).toEqual([true, true]);
});

test("a class that cannot be translated is refused", () => {
  expect(() => unix(/[^\S\n]/)).toThrow("in a class");
});

test("only ASCII's white space is trimmed", () => {
  expect(trim(" \t\u00a0a b\u2028\r\n")).toBe("\u00a0a b\u2028");
});
