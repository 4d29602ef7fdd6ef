import { describe, expect, test } from "bun:test";
import { localTransport } from "../../../src/host/local.ts";
import { mergePve } from "../../../src/membership/import/merge.ts";
import {
  changedEntries,
  HA_FILES,
  JOB_FILES,
  withoutNode,
} from "../../../src/membership/remove/references.ts";
import { strandedGuests } from "../../../src/placement/stranded.ts";
import { readGuestNumbers, readPve } from "../../../src/pve/files/pve-files.ts";
import { parseSections, putSections, setting } from "../../../src/pve/files/section-file.ts";
import { isCertifiedFor } from "../../../src/pve/web-certificate.ts";
import { RELEASES, recordedHost } from "../../recordings/recorded.ts";

// /etc/pve as Proxmox's own tools wrote it.
describe.each(RELEASES)("files of %s", (release) => {
  const at = (state: string) => recordedHost(`${release}/${state}`);
  const filesOf = (state: string, node: string) =>
    readPve(localTransport(node), node, `${at(state).files}/etc/pve`);

  test("the numbers of all guests, and none where there are none", async () => {
    expect(await readGuestNumbers(at("standalone"))).toEqual(new Map());
    const numbers = [...(await readGuestNumbers(at("standalone-guests")))].toSorted();
    expect(numbers).toEqual(["100", "101", "103"].map((id) => [id, "pve3"]));
    expect((await readGuestNumbers(at("in-use"))).get("105")).toBe("pve1");
  });

  test("jobs, storages and HA by their names; what is not changed stays to the byte", async () => {
    const files = await filesOf("in-use", "pve1");
    const ids = (path: string) => parseSections(files.get(path) ?? "").map(({ type, id }) => `${type}:${id}`);
    expect(ids("storage.cfg")).toEqual(["dir:local", "dir:backup", "zfspool:local-zfs"]);
    expect(ids("jobs.cfg").toSorted()).toEqual(["vzdump:nightly", "vzdump:web-only"]);
    expect(ids("replication.cfg")).toEqual(["local:105-0"]);
    expect(ids("ha/resources.cfg")).toEqual(["vm:106"]);
    for (const path of ["storage.cfg", "jobs.cfg", "replication.cfg", "ha/resources.cfg"]) {
      const text = files.get(path) ?? "";
      expect(putSections(text, parseSections(text))).toBe(text);
    }
  });

  test("what names a node that is gone is taken out", async () => {
    const host = at("in-use");
    const gone = { node: "pve3", gone: new Set(["100"]), homes: new Map(), outOfHa: new Set<string>() };
    const entries = [...HA_FILES, ...JOB_FILES].map(async (file) => {
      const text = (await host.text(file.path)) ?? "";
      return changedEntries(file, text, withoutNode(text, file, gone));
    });
    const home = release === "pve8" ? "HA group home" : "HA rule home";
    expect((await Promise.all(entries)).flat()).toEqual([home, "backup job web-only"]);
  });

  test("guests of a host that is off, with their disks", async () => {
    const [web] = (await strandedGuests(at("removed"), "pve3", new Map())).filter(({ id }) => id === "100");
    expect(web).toEqual({
      copiedAt: undefined,
      uncompared: [],
      ...{ id: "100", kind: "qemu-server", name: "web", home: undefined, copied: false },
      missing: ["local:100/vm-100-disk-0.qcow2"],
      obstacles: [],
    });
  });

  test("a host with guests comes into a cluster that is in use", async () => {
    const own = await filesOf("standalone-guests", "pve3");
    const cluster = await filesOf("in-use", "pve1");
    const merge = mergePve(own, cluster, { node: "pve4", members: ["pve1", "pve2", "pve3"] });
    expect(merge.obstacles).toEqual([]);
    const storages = merge.changes.flat().find(({ path }) => path === "storage.cfg");
    const [local] = parseSections(storages?.is ?? cluster.get("storage.cfg") ?? "");
    expect(local && setting(local, "path")).toBe("/var/lib/vz");
  });

  test("a certificate is for the address that the node had when it was made", async () => {
    const isFor = (node: string, address: string) => isCertifiedFor(at("three-members"), { node, address });
    // pve2 got a new one with its join; pve1 has another address since it was installed.
    expect(await isFor("pve2", "100.64.0.2")).toBe(true);
    expect(await isFor("pve1", "100.64.0.1")).toBe(false);
    expect(await isFor("pve1", "192.168.1.11")).toBe(true);
  });
});
