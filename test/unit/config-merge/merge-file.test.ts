import { describe, expect, test } from "bun:test";
import { mergeFile, mergeMovedGuest } from "../../../src/config-merge/merge-file.ts";
import recorded from "../../data/merged-files.json" with { type: "json" };
import { recordedHost } from "../../recordings/recorded.ts";
import { expectMergedLikeProxmox } from "./like-proxmox.ts";

type Text = string | undefined;

/** Also checks that a second run changes nothing. */
function merge(path: string, base: Text, lost: Text, current: Text) {
  const result = mergeFile(path, base, lost, current);
  expect(mergeFile(path, base, lost, result.text).text).toBe(result.text);
  return result;
}

/** The result must not depend on which side's database has won. */
function expectEitherWay(path: string, base: Text, one: Text, other: Text, text: Text): void {
  expect([merge(path, base, one, other).text, merge(path, base, other, one).text]).toEqual([text, text]);
}

// test/real/merged-files.test.ts has recorded these.
test.each(recorded)(
  "$path is merged as the real Proxmox applies both sides' commands",
  expectMergedLikeProxmox,
);

test.each(["priv/authorized_keys", "priv/known_hosts"])("the recorded %s is merged by key", async (path) => {
  const base = (await recordedHost("pve9/three-members").text(`/etc/pve/${path}`)) ?? "";
  const [first = "", second = ""] = base.match(/.*AAAA.*\n/g) ?? [];
  expect(second).not.toBe("");
  const without = (...keys: string[]) => keys.reduce((text, key) => text.replace(key, ""), base);
  expectEitherWay(path, base, without(first), without(second), without(first, second));
});

test("a node that one side has added to a rule is not avoided because the other side made the rule negative", () => {
  const rule = (lines: string) => `node-affinity: r\n${lines}\tresources vm:100\n\n`;
  const negative = rule("\taffinity negative\n\tnodes pve3\n");
  expect(merge("ha/rules.cfg", rule("\tnodes pve1\n"), rule("\tnodes pve1,pve2\n"), negative)).toMatchObject({
    text: negative,
    hasConflict: true,
  });
});

describe("user.cfg", () => {
  const [ANN, BOB] = ["user:ann@pve:1:0::::::\n", "user:bob@pve:1:0::::::\n"];

  test("new entries come after those that they refer to, and other lines keep their bytes", () => {
    const [own, acl] = ["user: eve@pve :1:0\n", "acl:1:/:eve@pve:PVEAuditor:\n"];
    const added = `${BOB}token:bob@pve!ci:0:1::\nrole:Power:VM.PowerMgmt:\n`;
    const right = "acl:1:/vms:bob@pve!ci:Power:\n";
    expect(merge("user.cfg", undefined, added + right, `${own}\n${acl}`)).toMatchObject({
      text: `${own}${added}\n${acl}${right}`,
      hasConflict: false,
    });
  });

  test("a deleted user loses what the other side has given to it", () => {
    const [base, deleted] = [`${ANN}${BOB}group:ops:::\n`, `${ANN}group:ops:::\n`];
    const given = `${ANN}user:bob@pve:1:0:Bob:::::\ntoken:bob@pve!ci:0:0::\ngroup:ops:ann@pve,bob@pve::\nacl:1:/:ann@pve,bob@pve,bob@pve!ci:Administrator:\n`;
    expectEitherWay(
      "user.cfg",
      base,
      deleted,
      given,
      `${ANN}group:ops:ann@pve::\nacl:1:/:ann@pve:Administrator:\n`,
    );
    expect(merge("user.cfg", base, deleted, given).hasConflict).toBe(true);
  });

  test.each([
    ["group:ops:::\n", "acl:1:/:@ops:PVEAdmin:\n"],
    ["role:Power:VM.PowerMgmt:\n", "acl:1:/:ann@pve:Power:\n"],
    ["pool:shop::::\n", "acl:1:/pool/shop:ann@pve:PVEAdmin:\n"],
    ["token:ann@pve!ci:0:1::\n", "acl:1:/:ann@pve!ci:PVEAdmin:\n"],
  ])("a new permission goes with the deleted %j", (entry, right) => {
    expectEitherWay("user.cfg", ANN + entry, ANN, ANN + entry + right, ANN);
  });

  test("a revoked permission stays revoked although its line was regrouped", () => {
    const acl = (who: string) => `${ANN}${BOB}acl:1:/:${who}:PVEAdmin:\n`;
    expectEitherWay("user.cfg", acl("ann@pve"), ANN + BOB, acl("ann@pve,bob@pve"), acl("bob@pve"));
  });

  test.each([ANN, ""])("disabling and the earlier expiry win", (base) => {
    expectEitherWay(
      "user.cfg",
      base,
      "user:ann@pve:0:900::::::\n",
      "user:ann@pve:1:500:Ann:::::\n",
      "user:ann@pve:0:500:Ann:::::\n",
    );
  });

  test("a guest ends up in one pool", () => {
    const pools = (a: string, b: string) => `pool:a::${a}::\npool:b::${b}::\n`;
    expect(merge("user.cfg", pools("", ""), pools("100,101", ""), pools("", "100"))).toMatchObject({
      text: pools("101", "100"),
      entries: ["pool a"],
    });
  });
});

describe("credentials", () => {
  test.each([
    ["priv/token.cfg", "a@pve!t SECRET1\n", "a@pve!t SECRET2\n", "b@pve!t SECRET3\n"],
    ["priv/shadow.cfg", "a:SECRET1:\n", "a:SECRET2:\n", "b:SECRET3:\n"],
    [
      "priv/authorized_keys",
      "ssh-rsa AAAA old\n",
      'command="ssh-add -l" ssh-rsa AAAA new\n',
      "ssh-rsa AAAAB x\n",
    ],
    ["domains.cfg", "ldap: a\n\tport 1\n\n", "ldap: a\n\tport 2\n\n", "ldap: b\n\tport 3\n"],
  ])("in %s a removal wins over an edit, and the report has no secret", (path, base, edited, added) => {
    expectEitherWay(path, base, "", edited + added, added);
    expect(merge(path, base, "", edited).entries).toEqual([expect.not.stringContaining("SECRET")]);
  });

  test("second factors that were removed, disabled or used up stay so", () => {
    const file = (totp: object[], entries: (string | null)[], secret = "s") =>
      JSON.stringify({ users: { "a@pve": { totp, recovery: { secret, entries } } } });
    const factor = (id: string, count: number) => ({ id, entry: { "last-count": count } });
    const base = file([factor("1", 1), factor("2", 1)], ["x", "y", "z"]);
    const used = file([factor("1", 9), factor("2", 9), factor("3", 1)], ["x", null, "z"]);
    const revoked = file([{ ...factor("2", 5), enable: false }], [null, "y", "z"]);
    expectEitherWay(
      "priv/tfa.cfg",
      base,
      used,
      revoked,
      file([{ ...factor("2", 9), enable: false }, factor("3", 1)], [null, null, "z"]),
    );
    expectEitherWay("priv/tfa.cfg", base, used, file([], ["n"], "new"), file([factor("3", 1)], ["n"], "new"));
  });
});

describe("section files", () => {
  test("are merged by key, whatever order Proxmox has written a list in", () => {
    const [base, lost] = [
      "dir: a\n\tpath /a\n\tcontent iso,backup\n",
      "dir: a\n\tpath /b\n\tcontent backup,iso,images\n",
    ];
    expect(
      merge(
        "storage.cfg",
        base,
        `${lost}\ndir: c\n\tpath /c\n`,
        "# mine\ndir: a\n  disable\n\tpath /a\n\tcontent iso\n",
      ),
    ).toMatchObject({
      text: "# mine\ndir: a\n  disable\n\tpath /b\n\tcontent images,iso\n\ndir: c\n\tpath /c\n",
      hasConflict: false,
    });
  });

  test("a list that the merge does not change keeps its order", () => {
    const base = "dir: a\n\tcontent iso,backup\n";
    expect(merge("storage.cfg", base, `${base}\tdisable\n`, `${base}\tshared 1\n`).text).toBe(
      `${base}\tshared 1\n\tdisable\n`,
    );
  });
});

const VM = "nodes/pve1/qemu-server/100.conf";
const json = (content: object) => `${JSON.stringify({ schemaVersion: 1, ...content })}\n`;
const network = (...subnets: string[]) =>
  json({
    nodes: {},
    cards: [],
    lans: subnets.map((subnet) => ({
      id: 1,
      subnet,
      gateway: "10.0.0.1",
      gatewayMac: "02:00:00:00:00:01",
      bridges: {},
    })),
  });

test.each<[string, string, Text, Text, Text]>([
  ["two storages with one ID", "storage.cfg", "", "dir: a\n\tpath /a\n\tshared 1\n", "dir: a\n\tpath /b\n"],
  [
    "a node list that would become empty",
    "storage.cfg",
    "dir: a\n\tnodes x,y\n",
    "dir: a\n\tnodes x\n",
    "dir: a\n\tnodes y\n",
  ],
  [
    "two jobs with one target",
    "replication.cfg",
    "",
    "local: 100-0\n\ttarget b\n",
    "local: 100-1\n\ttarget b\n",
  ],
  [
    "two selections of guests",
    "jobs.cfg",
    "vzdump: a\n\tvmid 1\n",
    "vzdump: a\n\tall 1\n",
    "vzdump: a\n\tpool p\n",
  ],
  ["two values of a setting", "datacenter.cfg", undefined, "keyboard: de\n", "keyboard: fr\n"],
  [
    "two edits of a rule list",
    "firewall/cluster.fw",
    "[RULES]\n",
    "[RULES]\nIN DROP\n",
    "[RULES]\nIN ACCEPT\n",
  ],
  [
    "a firewall that only one side's rules were made for",
    "firewall/cluster.fw",
    "[RULES]\n",
    "[OPTIONS]\nenable: 1\n\n[RULES]\nIN SSH(ACCEPT)\n",
    "[RULES]\nIN Ping(ACCEPT)\n",
  ],
  ["a disk that would be attached twice", VM, "unused0: a:d\n", "scsi1: a:d\n", "scsi2: a:d\n"],
  [
    "an edit of a VM that was replaced",
    VM,
    "smbios1: uuid=a\n",
    "smbios1: uuid=a\ncores: 2\n",
    "smbios1: uuid=b\n",
  ],
  ["an edit of a deleted guest", VM, "cores: 1\n", "cores: 2\n", undefined],
  [
    "two LANs with one number",
    "tailmox-network.json",
    network(),
    network("10.0.0.0/24"),
    network("10.0.1.0/24"),
  ],
  ["a damaged state file", "tailmox-network.json", network(), "{", network("10.0.1.0/24")],
])("the present version stays for %s", (_, path, base, lost, current) => {
  expect(merge(path, base, lost, current)).toMatchObject({ text: current, hasConflict: true });
});

describe("a guest's configuration", () => {
  const base = "cores: 1\nmemory: 512\n";
  const lost = "cores: 2\nlock: backup\nmemory: 512\nparent: s\nscsi1: a:d\n\n[s]\ncores: 1\n";
  const current = "#notes\ncores: 1\nmemory: 1024\n";

  test("is merged by key and snapshot, without the lock of a backup", () => {
    expect(merge(VM, base, lost, current)).toMatchObject({
      text: "#notes\ncores: 2\nmemory: 1024\nparent: s\nscsi1: a:d\n\n[s]\ncores: 1\n",
      hasConflict: false,
    });
  });

  test("gets no disks or snapshots from an instance on another node", () => {
    expect(mergeMovedGuest(VM, base, lost, current)).toMatchObject({
      text: "#notes\ncores: 2\nmemory: 1024\n",
      hasConflict: true,
    });
  });
});

test("a state file is merged by record, also if one side has deleted it with its last record", () => {
  const file = (...paths: string[]) =>
    json({ copies: paths.map((path) => ({ node: "a", path, from: "b", digests: [], unknown: 1 })) });
  expect(merge("tailmox-snippets.json", file("1"), file("2"), file("1", "3")).text).toBe(file("3", "2"));
  expectEitherWay("tailmox-snippets.json", file("1"), undefined, file("1", "2"), file("2"));
});

test("passes over a directory on both sides are no conflict, and each side keeps its other mirrors", () => {
  const mirror = (id: string, triedMs: number) => ({
    id: id.repeat(10),
    node: "a",
    path: `/${id}`,
    target: "b",
    triedMs,
  });
  const file = (...mirrors: readonly object[]) => json({ mirrors });
  const [base, lost, current] = [
    file(mirror("a", 1)),
    file(mirror("a", 2), mirror("b", 2)),
    file(mirror("a", 3)),
  ];
  expect(merge("tailmox-directories.json", base, lost, current)).toMatchObject({
    text: file(mirror("a", 3), mirror("b", 2)),
    hasConflict: false,
  });
});

test("the VMIDs that either side has used are all listed", () => {
  const path = "virtual-guest/used-guest-ids";
  expectEitherWay(path, "100\n", "100-101\n", "100\n102\n200\n", "100-102\n200\n");
  expect(merge(path, undefined, "101\n", "102\n")).toMatchObject({ text: "101-102\n", hasConflict: false });
});

describe("a guest's uid", () => {
  const PATH = "nodes/pve1/lxc/100.conf";
  const config = (uid: string, rest = "") =>
    `hostname: one\n${uid && `meta: rtime=1,uid=${uid.repeat(20)}\n`}net0: hwaddr=BC:24:11:00:00:01\n${rest}`;

  test.each([
    [
      "both sides have assigned one",
      config(""),
      config("a", "swap: 1\n"),
      config("b"),
      config("b", "swap: 1\n"),
    ],
    ["one side has assigned it", config(""), config("a"), config("", "swap: 1\n"), config("a", "swap: 1\n")],
    [
      "an older node has dropped it",
      config("a"),
      config("", "swap: 1\n"),
      config("a"),
      config("a", "swap: 1\n"),
    ],
    ["the other side has deleted the guest", config(""), config("a"), undefined, undefined],
    ["the discarded side has deleted the guest", config(""), undefined, config("a"), undefined],
  ])("is no conflict if %s", (_, base, lost, current, text) => {
    expect(merge(PATH, base, lost, current)).toMatchObject({ text, hasConflict: false });
  });

  test("does not pass to another guest with the same VMID", () => {
    expect(merge(PATH, undefined, config("a"), "hostname: other\n")).toMatchObject({
      text: "hostname: other\n",
      hasConflict: true,
    });
  });
});
