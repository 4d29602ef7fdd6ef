import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, STARTABLE, startFixture } from "./fixture.ts";
import { fillHost } from "./own-config.ts";

const SWITCH = ["--accept-risk", "firewall-switch"] as const;

/** Two hosts that were in use for years: pve3 has guests 100 to 102 and pve2 200 to 202; the first VM of each runs. */
describeLab("hosts with guests become one cluster", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startFixture("proof-guests");
    await Promise.all([fillHost(fixture, "pve3"), fillHost(fixture, "pve2", { first: 200 })]);
    await fixture.keep("filled");
  });
  afterAll(() => fixture.close());

  const sh = (host: string, script: string) => fixture.sh(host, script);
  /** Number, digest and process of each guest. */
  const guests = (host: string) =>
    sh(host, "cd /etc/pve/local; sha256sum qemu-server/*.conf lxc/*.conf; cat /run/qemu-server/*.pid");

  test("each keeps its own, and what runs runs on", async () => {
    const before = { pve2: await guests("pve2"), pve3: await guests("pve3") };
    expect((await fixture.up("pve1", "--create")).exitCode).toBe(0);
    const joined = await fixture.up("pve3", ...SWITCH);
    expect(joined).toMatchObject({ exitCode: 0 });
    expect(joined.text).toContain("Imported: guests 100, 101, 102;");
    expect(joined.text).toContain("imported guests 100, 101, 102; 1 running, as before");
    expect(await guests("pve3")).toBe(before.pve3);
    const second = await fixture.up("pve2", ...SWITCH);
    expect(second).toMatchObject({ exitCode: 0 });
    expect(second.text).toContain('storage "vault" becomes "vault-pve2"');
    // Its own "vault" has another name there, and no guest has disks on it.
    expect(await guests("pve2")).toBe(before.pve2);
    expect(await sh("pve1", "pvesh get /cluster/resources --type vm --output-format json")).toMatch(
      /"vmid":100.*"vmid":202/s,
    );
    expect(await sh("pve3", "qm stop 100; qm start 100; qm status 100")).toContain("running");
    // Neither service was left frozen, and the firewall follows the cluster's switch now.
    expect(await sh("pve3", "systemctl show -P FreezerState pve-firewall pvescheduler")).toMatch(
      /^running\s+running\s*$/,
    );
    expect(await fixture.holds("pve3", "test -e /var/lib/tailmox/brought-along.json")).toBe(false);
    expect((await fixture.up("pve3")).text).toContain("Nothing to do");
  });

  test("the one with guests that run creates it, and who has a number twice is told before anything changes", async () => {
    await fixture.back("filled");
    await sh("pve2", `qm create 101 --name other ${STARTABLE} --scsi0 disks:1,format=qcow2`);
    const [files] = await Promise.all([fixture.files("pve2"), sh("pve3", "qm start 100")]);
    const others = fixture.up("pve1", "--wait", "0s");
    expect((await others).text).toContain("pve3 (100.64.0.");
    expect((await fixture.up("pve3")).text).toContain("pve3 is the first node of the new cluster");
    const refused = await fixture.up("pve2");
    expect(refused.exitCode).toBe(4);
    expect(refused.text).toContain("101 (other): pve3 also has a guest 101");
    expect(await fixture.files("pve2")).toBe(files);
    const renumbered = await fixture.up("pve2", "--renumber", ...SWITCH);
    expect(renumbered).toMatchObject({ exitCode: 0 });
    expect(renumbered.text).toContain("VM 101 -> 103");
    expect(renumbered.text).toMatch(/Imported: guests? [\d, ]*\b103\b/);
    expect(await sh("pve2", "cat /etc/pve/local/qemu-server/103.conf")).toContain(
      "disks:103/vm-103-disk-0.qcow2",
    );
    expect(await sh("pve2", "qm start 103; qm status 103")).toContain("running");
    await waitForVotes(fixture.plan, [fixture.host("pve3")], { quorate: true, votes: 2 });
  });

  test("a join that hangs is taken back on both sides, and the VM has not noticed", async () => {
    await fixture.back("filled");
    expect((await fixture.up("pve1", "--create")).exitCode).toBe(0);
    const before = [await fixture.files("pve1"), await fixture.files("pve3"), await guests("pve3")];
    await writeHostFile(fixture.plan, fixture.host("pve3"), "/root/drop.nft", DROP, 0o600);
    await sh("pve3", "nft -f /root/drop.nft");
    const hung = await fixture.up(
      "pve3",
      ...SWITCH,
      "--accept-risk",
      "udp-unproven",
      "--join-timeout",
      "15s",
    );
    expect(hung.text).toContain("E_JOIN_TIMEOUT");
    const after = [await fixture.files("pve1"), await fixture.files("pve3"), await guests("pve3")];
    const [was = "", is = ""] = [before[0], after[0]].map((text) => withoutTraces(text ?? ""));
    expect(is).toBe(was);
    // The firewall rule for the LAN stays, like the name's tailnet address, until `tailmox undo`.
    const withoutRules = (text: string) => text.replace(/^.*\/host\.fw\n/m, "");
    expect(after.slice(1).map(withoutRules)).toEqual(before.slice(1).map(withoutRules));
  });
});

/** What a member keeps of a node that was added and removed: docs/dev/facts/proxmox.md#removing-a-node. */
function withoutTraces(digests: string): string {
  const kept = /corosync\.conf|authorized_keys|nodes\/pve3\/|known_hosts|\/etc\/pve\/priv\/lock/;
  return digests
    .split("\n")
    .filter((line) => !kept.test(line))
    .join("\n");
}

const DROP = `table inet nocorosync {
  chain in { type filter hook input priority -10; udp dport 5405 drop; }
  chain out { type filter hook output priority -10; udp dport 5405 drop; }
}
`;
