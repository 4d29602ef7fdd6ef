import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { projectDir } from "../../lab/paths.ts";
import scenario from "../../lab/scenarios/qdevice.ts";
import { deleteHeadscaleNode, headscaleNodes } from "../../lab/tailnet/headscale.ts";
import { describeLab } from "../lab-only.ts";
import { findingsOn } from "../scenarios/findings.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";
import { untilWritable } from "../scenarios/lan-site.ts";
import { allowVotes, logInWitness } from "../scenarios/witness.ts";

const REMAINING = ["pve1", "pve2"];

/** Runs the blocks of docs/trouble/recovery.md. Each test continues the previous one. */
describeLab("the manual's steps for a stolen node", () => {
  let lab: Fixture;
  let blocks: string[];
  let ticket: string;

  /** Runs the block that contains these words. tailmox gets `--yes`, and the hosts their names in this lab. */
  function follow(host: string, words: string): Promise<string> {
    const block = blocks.find((one) => one.includes(words));
    if (block === undefined) throw new Error(`the page has no block with "${words}"`);
    return lab.sh(
      host,
      `set -e\n${block
        .replace(/tailmox .*/, "$& --yes")
        .replace("100.64.0.3", "witness")
        .replace("remove pve2", "remove pve3")}`,
    );
  }

  /** The HTTP status of a request with a ticket that the stolen node has signed. */
  const statusOn = (host: string) =>
    lab.sh(
      host,
      `curl -sk --retry 20 --retry-connrefused -o /dev/null -w '%{http_code}' -b 'PVEAuthCookie=${ticket}' https://localhost:8006/api2/json/version`,
    );
  const files =
    "priv/authkey.key pve-www.key priv/pve-root-ca.key nodes/pve1/pve-ssl.key nodes/pve2/pve-ssl.key";
  const digests = async () => (await lab.sh("pve2", `cd /etc/pve && sha256sum ${files}`)).trim().split("\n");
  const ring = () => lab.sh("pve1", "corosync-quorumtool -s | grep 'Ring ID'");

  beforeAll(async () => {
    const page = await Bun.file(join(projectDir, "docs/trouble/recovery.md")).text();
    const section = page.split("\n## ").find((one) => one.startsWith("A node is stolen\n")) ?? "";
    blocks = [...section.matchAll(/```sh\n([^`]+)```/g)].map(([, block = ""]) => block);

    const third = { name: "pve3", site: "rented", tailscale: true };
    const hosts = [...scenario.hosts, third].map((host) => ({ ...host, release: "pve9" as const }));
    lab = await startFixture("proof-stolen-node", { ...scenario, hosts });
    for (const host of REMAINING) expect((await lab.up(host)).exitCode).toBe(0);
    await logInWitness(lab);
    await allowVotes(lab, "tcp:5403");
    expect((await lab.tailmox("pve1", "qdevice", "add", "root@witness", "--yes")).exitCode).toBe(0);
    expect((await lab.up("pve3")).exitCode).toBe(0);
    const sign = "PVE::Cluster::cfs_update(); print PVE::AccessControl::assemble_ticket(q(root@pam))";
    ticket = await lab.sh("pve3", `sync; perl -MPVE::AccessControl -e '${sign}'`);
  });
  afterAll(() => lab.close());

  test("remove --stolen revokes its SSH key, and replaces the other keys without a membership change", async () => {
    const key = (await lab.sh("pve3", "cut -d' ' -f2 /root/.ssh/id_rsa.pub")).trim();
    await lab.sh("pve2", "cp /etc/corosync/authkey /root/old-key");
    await crashHost(lab.plan, lab.host("pve3"));
    const device = (await headscaleNodes(lab.plan)).find(({ label }) => label === "pve3");
    await deleteHeadscaleNode(lab.plan, device?.id ?? "none");
    // corosync shows the new votes before the new ring, so this also waits for a write.
    await untilWritable(lab, REMAINING, 2);
    expect(await statusOn("pve2")).toBe("200");
    const [ringBefore, before] = [await ring(), await digests()];

    const said = await follow("pve1", "--stolen");

    console.log(said);
    expect(said).toContain("Only you can do the following");
    await untilWritable(lab, REMAINING, 3);
    expect(await lab.sh("pve2", "cat /root/.ssh/authorized_keys")).not.toContain(key);
    expect((await digests()).filter((line) => before.includes(line))).toEqual([]);
    expect(await ring(), await lab.sh("pve1", "journalctl --since -2min -u corosync")).toBe(ringBefore);
  });

  test("corosync refuses the old key", async () => {
    const restartWith = (file: string) =>
      lab.sh("pve2", `cp ${file} /etc/corosync/authkey; systemctl restart corosync corosync-qdevice`);
    await lab.sh("pve2", "cp /etc/corosync/authkey /root/new-key");
    await restartWith("/root/old-key");
    // With the right key, it rejoins within a few seconds.
    const rejoins =
      "for _ in {1..15}; do corosync-quorumtool -s | grep -q '^Nodes: *2' && exit; sleep 1; done; false";
    expect(await lab.holds("pve2", rejoins)).toBe(false);
    await restartWith("/root/new-key");
    await untilWritable(lab, REMAINING, 3);
  });

  test("its tickets are refused, and the nodes trust each other's new certificates", async () => {
    for (const host of REMAINING) expect(await statusOn(host)).toBe("401");

    const sign = "PVE::Cluster::cfs_update(); print PVE::AccessControl::assemble_ticket(q(root@pam))";
    const proxied = `curl -sf --cacert /etc/pve/pve-root-ca.pem -b "PVEAuthCookie=$(perl -MPVE::AccessControl -e '${sign}')" https://localhost:8006/api2/json/nodes/pve2/status`;
    expect(await lab.sh("pve1", proxied)).toContain("uptime");
  });

  test("the QDevice votes with a new certificate authority", async () => {
    const authority = () => lab.sh("witness", "sha256sum /etc/corosync/qnetd/nssdb/qnetd-cacert.crt");
    const before = await authority();
    await follow("pve1", "qdevice remove");
    await follow("witness", "dpkg-reconfigure");
    await follow("pve1", "qdevice add");
    expect(await authority()).not.toBe(before);
    await untilWritable(lab, REMAINING, 3);
  });

  test("the cluster stays healthy when the stolen node is switched on", async () => {
    await bootHost(lab.plan, lab.host("pve3"));
    const address = (await lab.sh("pve1", "tailscale ip -4")).trim();
    expect(await lab.holds("pve3", `ping -c 10 -w 15 ${address}`)).toBe(false);
    expect(await findingsOn(lab, "pve1")).toEqual([]);
  });
});
