import { describe, expect, test } from "bun:test";
import type { SeenServers } from "../../../../src/membership/import/same-storage.ts";
import { mergeStorages } from "../../../../src/membership/import/storages.ts";
import { parseSections, setting } from "../../../../src/pve/files/section-file.ts";

const MEMBERS = ["pve1", "pve2"];
const LOCAL = "dir: local\n\tpath /var/lib/vz\n\tcontent iso,backup\n\n";
const SEEN: SeenServers = {
  by: "pve1",
  same: new Set(["192.168.1.10", "nas.lan"]),
  answering: new Set(["nas"]),
};

type Texts = Readonly<Record<string, string>>;

/** What becomes of storages of pve3 in a cluster, and the `nodes` of each there. */
function merge(
  own: string,
  cluster: string,
  seen?: SeenServers,
  [mine, theirs]: readonly [Texts, Texts] = [{}, {}],
) {
  const merged = mergeStorages(
    new Map(Object.entries({ ...mine, "storage.cfg": LOCAL + own })),
    new Map(Object.entries({ ...theirs, "storage.cfg": LOCAL + cluster })),
    { node: "pve3", members: MEMBERS, seen },
  );
  const nodes = parseSections(merged.text).map((one) => [one.id, setting(one, "nodes")] as const);
  return { ...merged, nodes: Object.fromEntries(nodes) };
}

const nfs = (server: string) => `nfs: nas\n\texport /volume1\n\tserver ${server}\n\tcontent images\n`;
const TWO = { local: undefined, nas: "pve1,pve2", "nas-pve3": "pve3" };
const ONE = { local: undefined, nas: undefined };

describe("two storages of one name", () => {
  const cases: readonly (readonly [
    what: string,
    own: string,
    theirs: string,
    nodes: object,
    seen?: SeenServers,
  ])[] = [
    ["a NAS at one private address that nobody has compared", nfs("192.168.1.10"), nfs("192.168.1.10"), TWO],
    [
      "one that both hosts see behind the same network card",
      nfs("192.168.1.10"),
      nfs("192.168.1.10"),
      ONE,
      SEEN,
    ],
    [
      "one in the LAN of another member than the one that looked",
      nfs("nas.lan"),
      `${nfs("nas.lan")}\tnodes pve2\n`,
      { ...TWO, nas: "pve2" },
      SEEN,
    ],
    ["a NAS in the tailnet", nfs("100.64.0.9"), nfs("100.64.0.9"), ONE],
    [
      "a NAS in the internet, used otherwise",
      `${nfs("192.0.2.9")}\toptions vers=4.2\n`,
      nfs("192.0.2.9"),
      ONE,
    ],
    [
      "a disk of each host",
      "dir: nas\n\tpath /srv/nas\n",
      "dir: nas\n\tpath /srv/nas\n\tprune-backups keep-all=1\n",
      ONE,
    ],
    [
      "a folder that is shared in a way that Proxmox does not know",
      "dir: nas\n\tpath /srv\n\tshared 1\n",
      "dir: nas\n\tpath /srv\n\tshared 1\n",
      TWO,
    ],
    [
      "backup servers that differ in their port",
      "pbs: nas\n\tdatastore a\n\tport 8008\n\tserver 192.0.2.7\n",
      "pbs: nas\n\tdatastore a\n\tserver 192.0.2.7\n",
      TWO,
    ],
    [
      "backup servers with one certificate",
      "pbs: nas\n\tdatastore a\n\tfingerprint AB:01\n\tserver 10.0.0.7\n",
      "pbs: nas\n\tdatastore a\n\tfingerprint ab:01\n\tserver 10.0.0.7\n",
      ONE,
    ],
    [
      "entries of a plugin that differ in a setting that nobody knows",
      "truenas: nas\n\ttn_host 192.0.2.7\n\ttn_dataset tank/a\n",
      "truenas: nas\n\ttn_host 192.0.2.7\n\ttn_dataset tank/b\n",
      TWO,
    ],
    [
      "the same entry of a plugin, for a server in the internet",
      "truenas: nas\n\ttn_host 192.0.2.7\n",
      "truenas: nas\n\ttn_host 192.0.2.7\n\tcontent images\n",
      ONE,
    ],
    [
      "entries of a plugin for two machines, each for all nodes",
      "truenasplugin: nas\n\tapi_host 10.0.0.5\n\tportals 10.0.1.6:3260,10.0.2.6:3260\n\tshared 1\n",
      "truenasplugin: nas\n\tapi_host 10.0.0.7\n\tshared 1\n",
      TWO,
    ],
    [
      "the same entry of a plugin that names no server",
      "drbd: nas\n\tresourcegroup fast\n",
      "drbd: nas\n\tresourcegroup fast\n",
      TWO,
    ],
  ];
  for (const [what, own, theirs, nodes, seen] of cases) {
    test(`${nodes === ONE ? "are one" : "stay two"}: ${what}`, () => {
      expect(merge(own, theirs, seen).nodes).toEqual(nodes as Record<string, string>);
    });
  }
});

test("are different if their encryption keys differ, because the host could not read its backups otherwise", () => {
  const vault = "pbs: vault\n\tdatastore a\n\tserver 192.0.2.7\n";
  const keys = (text: string) => ({ "priv/storage/vault.enc": text, "priv/storage/vault.master.pem": "pem" });
  expect(merge(vault, vault, undefined, [keys("a"), keys("a")]).secrets).toEqual(new Map());
  expect(merge(vault, vault, undefined, [keys("a"), keys("b")]).secrets).toEqual(
    new Map([
      ["priv/storage/vault-pve3.enc", "a"],
      ["priv/storage/vault-pve3.master.pem", "pem"],
    ]),
  );
});

test("keys for Ceph, ZFS over iSCSI and plugins are imported, or the plan names them", () => {
  const own =
    "rbd: ceph\n\tmonhost 10.0.0.1\n\tpool vms\n\nzfs: san\n\tportal 10.0.0.2\n\tpool tank\n\ttarget iqn\n";
  const keys = {
    "priv/ceph/ceph.keyring": "[client.admin]",
    "priv/ceph/ceph.conf": "[global]",
    "priv/a-plugin/ceph.token": "of a plugin that nobody knows",
    "priv/realm/ceph.pw": "of a login realm",
    "priv/zfs/10.0.0.2_id_rsa": "an ssh key",
  };
  const alone = merge(own, "rbd: ceph\n\tpool others\n", undefined, [keys, {}]);
  expect([...alone.secrets.keys()].toSorted()).toEqual([
    "priv/a-plugin/ceph-pve3.token",
    "priv/ceph/ceph-pve3.conf",
    "priv/ceph/ceph-pve3.keyring",
    "priv/zfs/10.0.0.2_id_rsa",
  ]);
  const taken = merge(own, "", undefined, [keys, { "priv/zfs/10.0.0.2_id_rsa": "another one" }]);
  expect(taken.left.join()).toMatch(/SSH key of storage "san"/);
});

describe("a storage of the cluster that the joining host does not have", () => {
  test("is restricted to the existing nodes if the host cannot reach it, and that is reported", () => {
    const { nodes, holds, here } = merge("", nfs("192.168.1.10"));
    expect(nodes).toEqual({ local: undefined, nas: "pve1,pve2" });
    expect(holds.join()).toMatch(/"nas" is restricted to pve1, pve2: .*pvesm set nas --nodes pve1,pve2,pve3/);
    expect(here).toEqual(new Set(["local"]));
  });

  test("is offered to the host if its server responds there and is the same machine", () => {
    expect(merge("", nfs("192.168.1.10"), SEEN)).toMatchObject({
      nodes: ONE,
      holds: [],
      here: new Set(["local", "nas"]),
    });
    const another = { ...SEEN, same: new Set<string>() };
    expect(merge("", nfs("192.168.1.10"), another).nodes).toEqual({ local: undefined, nas: "pve1,pve2" });
  });
});

test("the storage 'local' is never renamed", () => {
  const merged = (own: string, cluster: string) =>
    mergeStorages(new Map([["storage.cfg", own]]), new Map([["storage.cfg", cluster]]), {
      ...{ node: "pve3", members: MEMBERS },
    });
  expect(merged(LOCAL, "dir: local\n\tcontent iso\n")).toMatchObject({ renamed: [], added: [] });
  expect(merged(LOCAL, "")).toMatchObject({ text: "", ids: new Map([["local", "local"]]) });
  expect(merged("", LOCAL)).toMatchObject({ text: LOCAL, holds: [] });
});

test("a volume group on a SAN follows the new name of what it is on", () => {
  const own =
    "iscsi: san\n\tportal 10.0.0.5\n\ttarget iqn.a\n\nlvm: disks\n\tvgname a\n\tbase san:0.0.0.scsi-3a\n\tshared 1\n";
  expect(merge(own, "iscsi: san\n\tportal 10.0.0.5\n\ttarget iqn.a\n").text).toContain(
    "base san-pve3:0.0.0.scsi-3a",
  );
});

test("a storage that was common before the host left is merged again, unless it was changed", () => {
  const files = (text: string) => new Map([["storage.cfg", text]]);
  const nas = nfs("192.168.1.10");
  const again = (cluster: string, before: string) =>
    mergeStorages(files(nas), files(cluster), { node: "pve3", members: MEMBERS, before }).ids.get("nas");
  expect(again(nas, nas)).toBe("nas");
  expect(again(nas, `${nas}\tnodes pve1\n`)).toBe("nas-pve3");
  expect(again(nas.replace("volume1", "volume2"), nas)).toBe("nas-pve3");
});

describe("settings are compared by their effective values", () => {
  const entry = (type: string, lines: string) => `${type}: nas\n${lines.replace(/([^|]+)\|?/g, "\t$1\n")}`;
  const PBS = "server 100.64.0.9|datastore main";
  const CEPH = "monhost 100.64.0.8 100.64.0.9";
  const ISCSI = "portal 100.64.0.9|target iqn.2003-01.example:t";
  const NFS = "server 100.64.0.9|export /v";

  test.each([
    ["zfspool", "pool rpool/data|sparse", "pool rpool/data|mountpoint /rpool/data|sparse 1", ONE],
    ["zfspool", "pool tank|mountpoint /mnt/tank/", "pool tank|mountpoint /mnt/tank", ONE],
    ["zfspool", "pool tank", "pool tank|mountpoint /mnt/tank", TWO],
    ["dir", "path /srv//nas/", "path /srv/nas|shared 0", ONE],
    ["dir", "path /srv/nas", "path /srv/nas|shared", TWO],
    ["dir", "path /a|content-dirs iso=i,backup=b", "path /a|content-dirs backup=b,iso=i", ONE],
    ["dir", "path /a", "path /a|content-dirs backup=dump", ONE],
    ["dir", "path /a", "path /a|content-dirs backup=b", TWO],
    ["btrfs", "path /a", "path /a|shared 0", ONE],
    ["lvm", "vgname pve", "vgname pve|shared 0", ONE],
    ["lvmthin", "vgname pve|thinpool data", "thinpool other|vgname pve", TWO],
    ["nfs", NFS, `${NFS}/|path /mnt/pve/nas`, ONE],
    ["cifs", "server 100.64.0.9|share s", "server 100.64.0.9|share s|subdir /", ONE],
    ["pbs", PBS, `${PBS}|port 8007|username root@pam`, ONE],
    ["pbs", PBS, `${PBS}|port 8008`, TWO],
    ["pbs", PBS, `${PBS}|namespace site`, TWO],
    ["esxi", "server 100.64.0.9", "server 100.64.0.9|port 443", ONE],
    ["rbd", CEPH, "monhost 100.64.0.9;100.64.0.8|pool rbd|username admin", ONE],
    ["rbd", CEPH, `${CEPH}|pool guests`, TWO],
    ["cephfs", CEPH, `${CEPH}|subdir /|username admin`, ONE],
    ["iscsi", ISCSI, ISCSI.replace(".9", ".9:3260"), ONE],
    ["iscsidirect", ISCSI, ISCSI.replace(".9", ".9:3261"), TWO],
    ["zfs", `${ISCSI}|iscsiprovider LIO`, `${ISCSI}|iscsiprovider LIO|zfs-base-path /dev`, ONE],
    ["zfs", `${ISCSI}|iscsiprovider LIO`, `${ISCSI}|iscsiprovider LIO|zfs-base-path /dev/zvol`, TWO],
    ["unknown", "server 100.64.0.9", "server 100.64.0.9|flag", TWO],
  ])("%s with %p and with %p", (type, one, other, nodes) => {
    expect(merge(entry(type, one), entry(type, other)).nodes).toEqual(nodes);
    expect(merge(entry(type, other), entry(type, one)).nodes).toEqual(nodes);
  });

  test.each([
    ["", "|content iso", "images,rootdir,iso"],
    ["|content iso", "", "iso,images,rootdir"],
    ["|content none", "|content iso", "iso"],
    ["", "|content images", undefined],
  ])("the content types of %p and %p stay allowed", (theirs, own, content) => {
    const { text } = merge(entry("dir", `path /a${own}`), entry("dir", `path /a${theirs}`));
    expect(parseSections(text).map((one) => setting(one, "content"))[1]).toBe(content);
  });
});
