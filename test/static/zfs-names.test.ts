import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";
import { ZFS_OBJECTS } from "../../src/state/registry/zfs.ts";
import * as volumes from "../../src/storage-tools/volume-names.ts";
import * as snapshots from "../../src/storage-tools/zfs/names.ts";

const sources = [...new Glob("**/*.{ts,sh,pl}").scanSync(join(projectDir, "src"))].map((file) => ({
  file,
  code: readFileSync(join(projectDir, "src", file), "utf8").replace(/^\s*(?:\/\/|\/?\*|#).*|from ".*"/gm, ""),
}));
const declared = ZFS_OBJECTS.flatMap(({ names }) => names).map((name) => name.replace("@", ""));
/** THIN_PREFIX marks a kind of storage, and is in no name on a disk. */
const constants = Object.values({ ...volumes, ...snapshots }).flatMap((one) =>
  typeof one === "string" && one !== volumes.DISK_PREFIX && one !== volumes.THIN_PREFIX ? one : [],
);

/** The places in which TypeScript, shell and Perl spell out the beginning of a name. */
const PLACES = [
  /(__replicate_[a-z][\w-]*)/g,
  /(?<![/\w-])(tailmox-[a-z]+-)(?![a-z])/g,
  // These find a snapshot, and a dataset that is named after a guest or a volume.
  /(?:\}|\$\w+)\\?@([a-z][\w-]*)/g,
  /(?:\)\}|\$\{?(?:pool|parent)\}?)\/([a-z]+-)\$/g,
  /\((?:\?:)?([a-z|]*\bsubvol\b[a-z|]*)\)/g,
  // These find the tag of a hold, and a user property.
  /\b(?:zfs|change)\W+(?:hold|release)["', ]+([a-z][\w-]*)/g,
  /["' ]([a-z][\w.]*:[a-z][\w.-]*)(?:=|":)/g,
];
/** These are Proxmox's volumes, its realm of users, and a file in /etc/pve. */
const UNRELATED = /^(?:vm|subvol|base|basevol|pve|tailmox-period)-?$/;

function undeclaredIn(code: string): string[] {
  const names = PLACES.flatMap((place) =>
    [...code.matchAll(place)].flatMap(([, name = ""]) => name.split("|")),
  );
  return names.filter((name) => !UNRELATED.test(name) && !declared.some((one) => one.startsWith(name)));
}

test.each([
  ['const NEW = "__replicate_tailmox-new-";', "__replicate_tailmox-new-"],
  ["case $name in tailmox-lost-* | tailmox-new-*)", "tailmox-new-"],
  ['zfs snapshot "$volume@before"', "before"],
  ['zfs rename "$volume" "$pool/old-$name"', "old-"],
  ["qr{/(?:kept|spare|vm|subvol)-}", "spare"],
  ['zfs("hold", "keep", $snapshot)', "keep"],
  ['zfs.set(name, { "tailmox:role": role })', "tailmox:role"],
  ['zfs set org.tailmox:role=replica "$1"', "org.tailmox:role"],
])("the undeclared name in %s is found", (code, name) => {
  expect(undeclaredIn(code)).toEqual([name]);
});

test("the registry declares every name that the code and the scripts use on ZFS", () => {
  const users = sources.filter(({ file, code }) => /\bzfs\b|\bdriver\./.test(file + code));
  expect(users.flatMap(({ file, code }) => undeclaredIn(code).map((name) => `${file}: ${name}`))).toEqual([]);
  expect(constants.filter((name) => !declared.some((one) => one.includes(name)))).toEqual([]);
});

test.each(constants.filter((name) => name !== snapshots.HOLD_TAG))(
  "one TypeScript file spells out %s",
  (name) => {
    // A longer word, such as the ID of a finding, is something else.
    const pattern = new RegExp(`${name}(?![a-z])|\\|${name.slice(0, -1)}[|)]`);
    const users = sources.filter(({ file, code }) => file.endsWith(".ts") && pattern.test(code));
    expect(users.map(({ file }) => file)).toEqual([expect.stringMatching(/^storage-tools\//)]);
  },
);
