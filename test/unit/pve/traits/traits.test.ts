import { expect, test } from "bun:test";
import { serversOf } from "../../../../src/cluster/storages/servers.ts";
import READ_GUEST_FILES from "../../../../src/host/scripts/read-guest-files.pl" with { type: "text" };
import { parseSections, type Section, setting } from "../../../../src/pve/files/section-file.ts";
import { chooseTarget } from "../../../../src/pve/guests/backup-target.ts";
import { parseGuestConfig } from "../../../../src/pve/guests/config.ts";
import { contentWith, extendedTo, isShared } from "../../../../src/pve/guests/storage.ts";
import { isSameLocation } from "../../../../src/pve/guests/storage-location.ts";
import { holdsDisksOf } from "../../../../src/pve/guests/storage-on-node.ts";
import { keyPattern } from "../../../../src/pve/traits/config-keys.ts";
import { defaultDirectoryOf, GUEST_DISKS } from "../../../../src/pve/traits/content-types.ts";
import { typesWith } from "../../../../src/pve/traits/storage-types.ts";
import { assess, nodeOf, outcome } from "../../placement/assessed.ts";

function storage(type: string, ...lines: string[]): Section {
  const [section] = parseSections(`${type}: s\n${lines.map((line) => `\t${line}\n`).join("")}`);
  if (!section) throw new Error("no storage");
  return section;
}

const allowing = (content: string) => storage("lvmthin", `content ${content}`);

test.each([
  ["images,rootdir", true, true],
  ["vm-vol", true, false],
  ["ct-vol", false, true],
  ["vm-state,iso", false, false],
])("a storage with %s holds VMs: %p, and containers: %p", (content, vms, containers) => {
  const expected = [vms, containers];
  const tools = ["qm", "pct"] as const;
  expect(tools.map((tool) => holdsDisksOf(allowing(content), { tool }))).toEqual(expected);
  const spaces = [{ storage: "s", type: "lvmthin", content, active: 1, shared: 0, avail: 1 }];
  const config = parseGuestConfig("");
  const targets = tools.map((tool) => chooseTarget({ ...config, tool }, { config, bytes: 1 }, "a", spaces));
  expect(targets.map((target) => "storageId" in target)).toEqual(expected);
});

test.each([
  ["iso,backup", "iso,backup,images,rootdir"],
  ["vm-vol,future", "vm-vol,future,rootdir"],
  ["none", "images,rootdir"],
])("advice keeps the content types %s, and adds those that every version knows", (content, advised) => {
  expect(contentWith(allowing(content), GUEST_DISKS)).toBe(advised);
});

test.each([
  ["images,rootdir", "ct-vol,vm-state,vm-vol", "images,rootdir"],
  ["images", "ct-vol", "images,rootdir"],
  ["vm-vol", "vm-vol", "vm-vol"],
  ["vm-vol", "images", "vm-vol,images"],
])("a cluster's storage with %s and a joining host's with %s become %s", (theirs, own, united) => {
  expect(setting(extendedTo(allowing(theirs), "b", allowing(own)), "content")).toBe(united);
});

test("the saved memory of a VM needs vm-state, and not vm-vol", () => {
  const hibernated = (content: string) =>
    assess("lock: suspended\nvmstate: s:vm-1-state-suspend", {
      cluster: { storages: `zfspool: zfs\n\tpool p\n\nrbd: s\n\tcontent ${content}\n` },
    });
  expect(outcome(hibernated("vm-state"))).toBe("starts");
  expect(outcome(hibernated("vm-vol"))).toBe("starts without its hibernated memory");
});

test("a node before 9.3 needs the generic content type, which the advice adds", () => {
  const home = { ...nodeOf("a"), version: "9.3.1" };
  const from = (content: string) =>
    assess("", { home, cluster: { storages: `zfspool: zfs\n\tpool p\n\tcontent ${content}\n` } });
  expect(from("vm-vol").obstacles.map(({ fix }) => fix)).toEqual(["pvesm set zfs --content vm-vol,images"]);
  expect(outcome(from("vm-vol,images"))).toBe("starts");
});

test("an NVMe over Fabrics storage is shared, and is known by its subsystem and portals", () => {
  const nvme = (...lines: string[]) => storage("nvmeof", "subsysnqn nqn.2020-01.example:a", ...lines);
  const one = nvme("portals 10.0.0.1,[fd00::1]:4421");
  expect(isShared(one)).toBe(true);
  expect(serversOf(one)).toEqual([
    { host: "10.0.0.1", ports: [4420] },
    { host: "fd00::1", ports: [4421] },
  ]);
  expect(isSameLocation(one, nvme("portals [fd00::1]:4421,10.0.0.1:4420", "fast-io-fail-tmo 5"))).toBe(true);
  expect(isSameLocation(one, nvme("portals 10.0.0.2"))).toBe(false);
});

test("a guest starts from a storage of an unknown type only if that is marked as shared", () => {
  const on = (line: string) =>
    outcome(
      assess("scsi0: s:vm-1-disk-0", { cluster: { storages: `future: s\n\tcontent vm-vol\n${line}` } }),
    );
  expect(on("\tshared 1\n")).toBe("starts");
  expect(on("")).toStartWith("no data");
});

test("read-guest-files.pl, which cannot import the tables, agrees with them", () => {
  const wordsAt = (pattern: RegExp) => pattern.exec(READ_GUEST_FILES)?.[1]?.split("|") ?? [];
  expect(wordsAt(/isMounted = .*\(\?:(.*)\)/).sort()).toEqual(typesWith("mounted").sort());
  for (const content of ["iso", "snippets", "images"])
    expect(READ_GUEST_FILES).toContain(`${content} => "${defaultDirectoryOf(content)}"`);
  const keys = keyPattern("namesFile", "drive", "firmware", "mount", "memory").replaceAll("[0-9]+", "");
  const read = /s\/\^\(\?:\(\?:(.*)\/\/ or next/.exec(READ_GUEST_FILES)?.[1]?.match(/\w+/g) ?? [];
  expect(read).toEqual(expect.arrayContaining(keys.split("|")));
});
