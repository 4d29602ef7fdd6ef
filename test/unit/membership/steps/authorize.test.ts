import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost, type Writer } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import {
  acceptKey,
  forgetRootKey,
  grantLine,
  limitRootKey,
  prepareKeyRevocation,
  withdrawKey,
  withdrawRootKey,
} from "../../../../src/membership/steps/authorize.ts";
import { fakeHost } from "../../fake-host.ts";
import { ROOT_KEY } from "../../links/discovery/facts.ts";
import { CLUSTER_KEYS, memberWithKeys } from "../member-with-keys.ts";

const ROOT_KEYS = "/root/.ssh/authorized_keys";
const WHO = { address: "100.64.0.7", key: ROOT_KEY, forMs: 600_000 };
const ADMIN = "ssh-ed25519 AAAAadmin admin@laptop\n";
const OWN = `${ROOT_KEY} root@pve3\n`;

let root: string;
let ran: string[];
/** How systemd-run ends. */
let exitCode: number;

beforeEach(async () => {
  root = await mkdtemp(join(tmpdir(), "tailmox-"));
  ran = [];
  exitCode = 0;
});
afterEach(() => rm(root, { recursive: true, force: true }));

const member = (keys: string) => memberWithKeys(root, keys, { ran, systemdRun: () => exitCode });

describe("an authorized key", () => {
  test("expires by the node's clock, and is written only after its revocation timer has started", async () => {
    const pve1 = await member(ADMIN);
    const grant = await acceptKey(pve1, WHO);
    expect(grant.until).toEqual(new Date("2026-11-23T12:10:00Z"));
    expect(await pve1.keys()).toBe(`${ADMIN}${grantLine(grant)}\n`);
    expect(ran).toHaveLength(1);
    expect(ran[0]).toStartWith(
      `systemd-run --quiet --collect --service-type=oneshot --unit=tailmox-admit-${grant.id} --on-active=630 `,
    );
    const [, expression = ""] = / -e (.*) \/etc/.exec(ran[0] ?? "") ?? [];
    await pve1.run(["flock", "/run/lock/test", "sed", "-i", "-e", expression, CLUSTER_KEYS]);
    expect(await pve1.keys()).toBe(ADMIN);
  });

  test("is removed even if other keys are removed at the same moment", async () => {
    const pve1 = await member(ADMIN);
    const grants = await Promise.all(Array.from({ length: 12 }, () => acceptKey(pve1, WHO)));
    expect((await pve1.keys()).split("\n")).toHaveLength(1 + 12 + 1);
    await Promise.all(grants.map((grant) => withdrawKey(pve1, grant, { joined: false })));
    expect(await pve1.keys()).toBe(ADMIN);
  });

  test("is not accepted if its revocation timer cannot be started", async () => {
    const pve1 = await member(ADMIN);
    exitCode = 1;
    await expect(acceptKey(pve1, WHO)).rejects.toMatchObject({ code: "E_ADMIT_KEY", likely: "no bus" });
    expect(await pve1.keys()).toBe(ADMIN);
  });

  test("is removed again if sshd does not read the cluster's file", async () => {
    const pve1 = await member(ADMIN);
    await pve1.write(ROOT_KEYS, "a plain file\n", 0o600);
    await expect(acceptKey(pve1, WHO)).rejects.toMatchObject({ code: "E_ADMIT_KEY" });
    expect(await pve1.keys()).toBe(ADMIN);
    expect(ran.at(-1)).toMatch(/^systemctl stop tailmox-admit-[0-9a-f]{8}\.timer$/);
  });

  test("removes expired grants, and no other line", async () => {
    const old = (id: string, hour: number) =>
      `${grantLine({ ...WHO, id, until: new Date(Date.UTC(2026, 10, 23, hour)) })}\n`;
    const pve1 = await member(`${ADMIN}${old("00000001", 13)}${old("00000002", 11)}`);
    const grant = await acceptKey(pve1, WHO);
    expect(await pve1.keys()).toBe(`${ADMIN}${old("00000001", 13)}${grantLine(grant)}\n`);
  });

  test("is revoked, and has a permanent line after a successful join", async () => {
    const cases = [
      { text: "", joined: false, left: ADMIN },
      { text: OWN, joined: { node: "pve3" }, left: `${ADMIN}${OWN}` },
      { text: "", joined: { node: "pve3" }, left: `${ADMIN}${OWN}` },
    ] as const;
    for (const { text, joined, left } of cases) {
      const pve1 = await member(ADMIN);
      const grant = await acceptKey(pve1, WHO);
      await pve1.write(CLUSTER_KEYS, `${await pve1.keys()}${text}`, 0o600);
      await withdrawKey(pve1, grant, { joined });
      expect(await pve1.keys()).toBe(left);
    }
  });

  test("loses neither its own line nor one that pvecm writes at the same time", async () => {
    const pve1 = await member(ADMIN);
    const other = "ssh-rsa AAAAother root@pve4\n";
    let reads = 0;
    // Another host's join writes after the first look, and once more over what was written then.
    const busy: Writer = {
      ...pve1,
      text: async (path) => {
        reads += 1;
        if (reads <= 2) await pve1.write(CLUSTER_KEYS, `${ADMIN}${other}`, 0o600);
        return pve1.text(path);
      },
    };
    const grant = await acceptKey(busy, WHO);
    expect(await pve1.keys()).toBe(`${ADMIN}${other}${grantLine(grant)}\n`);
  });
});

describe("the root key of a host that the cluster no longer lists", () => {
  const forgotten = { key: ROOT_KEY, node: "pve3" };

  test("loses the line that pvecm wrote, whatever the host was called then", async () => {
    const pve1 = await member(`${OWN}${ADMIN}${ROOT_KEY} root@old-name\n`);
    await withdrawRootKey(pve1, forgotten);
    expect(await pve1.keys()).toBe(ADMIN);
  });

  test("loses all its lines when the node is removed, and other keys stay", async () => {
    const pve1 = await member(`${OWN}from="10.0.0.3" ${ROOT_KEY} root@template\n${ADMIN}`);
    await forgetRootKey(pve1, { node: "pve3", key: ROOT_KEY, names: ["pve1"], keys: [] });
    expect(await pve1.keys()).toBe(ADMIN);
  });

  test("stays if an administrator has added a line for it", async () => {
    for (const line of [`from="10.0.0.3" ${ROOT_KEY} root@pve3\n`, `${ROOT_KEY} backups of pve3\n`]) {
      const pve1 = await member(ADMIN + line);
      await withdrawRootKey(pve1, forgotten);
      expect(await pve1.keys()).toBe(ADMIN + line);
    }
  });

  test("stays if another node has the same key because its disk was cloned", async () => {
    const named = await member(`${ROOT_KEY} root@pve2\n`);
    await named.write("/etc/pve/nodes/pve2/config", "", 0o600);
    await withdrawRootKey(named, forgotten);
    expect(await named.keys()).toContain(ROOT_KEY);
    const same = await member(OWN);
    await same.write("/root/.ssh/id_rsa.pub", `${ROOT_KEY} root@pve\n`, 0o600);
    await withdrawRootKey(same, forgotten);
    expect(await same.keys()).toBe(OWN);
  });
});

describe("a join that is rolled back", () => {
  /** The joiner, whose own files are read. */
  const pve3 = fakeHost({ "/root/.ssh/id_rsa.pub": OWN }, {}).transport;
  const open = (transport: Writer) => openHost(transport, openGate(noJournal), noJournal);

  test("keeps the host's key if it was accepted before, and otherwise removes it", async () => {
    for (const before of [ADMIN, ADMIN + OWN]) {
      const pve1 = await member(before);
      const forget = await prepareKeyRevocation(pve3, open(pve1), "pve3");
      await pve1.write(CLUSTER_KEYS, ADMIN + OWN, 0o600);
      await forget();
      expect(await pve1.keys()).toBe(before);
    }
  });

  test("only on the host leaves the key until the next join, which makes it temporary", async () => {
    const pve1 = await member(`${OWN}${ADMIN}`);
    const back = { node: "pve3", address: "100.64.0.7" };
    await limitRootKey(pve3, open(pve1), back);
    // That join did not get so far that pvecm wrote the key: the line is somebody's.
    expect(await pve1.keys()).toBe(`${OWN}${ADMIN}`);
    await pve1.write("/etc/pve/nodes/pve3/pve-ssl.pem", "a certificate", 0o600);
    await limitRootKey(pve3, open(pve1), back);
    expect(await pve1.keys()).not.toContain(OWN);
    expect(await pve1.keys()).toMatch(/^ssh-ed25519 .*\nfrom="100\.64\.0\.7",expiry-time="20261123123000Z" /);
  });
});
