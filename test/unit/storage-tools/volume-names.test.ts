import { expect, test } from "bun:test";
import { savedName } from "../../../src/storage/names.ts";
import { guestOfDisk, parseVolume } from "../../../src/storage-tools/volume-names.ts";

test("the name of saved data gives back its record and its disk", () => {
  const original = "tank/kept-here/subvol-101-disk-0";
  const name = savedName({ guest: "100", takenMs: 1e12 }, original);
  expect(parseVolume(name)).toEqual({ kind: "saved", guest: "100", savedMs: 1e12, original });
});

test.each([
  ["tank/basevol-100-disk-0", "disk"],
  ["tank/kept-vm-100-disk-0", "saved"],
  ["tank/kept-100-20261399-000000-vm-100-disk-0", "saved"],
  ["tank/restoring-100-20261225-171203-vm-100-disk-0", "restoring"],
  ["tank/mounted-100-auto-20261228-2347-vm-100-disk-0", "mounted"],
] as const)("%s is of the kind %s, and belongs to no record", (name, kind) => {
  expect(parseVolume(name)).toEqual({ kind, guest: "100", savedMs: undefined, original: name });
  expect(guestOfDisk(name)).toBe(kind === "disk" ? "100" : undefined);
});

test.each(["tank/100-photos", "tank/kept-2024-photos", "tank/old-vm-100-disk-0", "tank/vm-100-disk-0/child"])(
  "%s is the owner's",
  (name) => {
    expect(parseVolume(name)).toBeUndefined();
  },
);
