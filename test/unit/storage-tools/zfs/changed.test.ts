import { expect, test } from "bun:test";
import { hasChangedData } from "../../../../src/storage-tools/zfs/changed.ts";

/** `streams` has the size of the stream from the base to each later snapshot. */
function compare(streams: readonly number[], { written = 0, hasBase = true, fails = false } = {}) {
  const snapshots = [0, ...streams].map((_, at) => ({
    name: `${at}`,
    guid: `${at}`,
    written: 8_192,
    referenced: 1e9,
    isHeld: false,
  }));
  const volume = {
    ...{ name: "p/vm-100-disk-0", written, used: 1e9, available: 1e9, reserved: 0, snapshots },
    ...{ origin: undefined, key: undefined, token: undefined },
  };
  async function* send({ args }: { readonly args: readonly string[] }) {
    yield new Uint8Array(streams[Number(args.at(-1)?.split("@")[1]) - 1] ?? 0);
    if (fails) throw new Error("I/O error");
  }
  return hasChangedData({ send }, volume, hasBase ? snapshots[0] : undefined);
}

test("a volume is unchanged only if every stream is empty", async () => {
  expect(await compare([624, 624])).toBe(false);
  expect(await compare([624, 2_808])).toBe(true);
  expect(await compare([2_808, 624])).toBe(true);
});

test("what no stream can show counts as a change", async () => {
  expect(await compare([624], { written: 8_192 })).toBe(true);
  expect(await compare([624], { hasBase: false })).toBe(true);
});

test("a stream that breaks off after two records is not empty", async () => {
  await expect(compare([624], { fails: true })).rejects.toThrow("I/O error");
});
