import { beforeAll, expect, test } from "bun:test";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import { fixtureOf } from "../scenarios/fixture.ts";
import { fillHost } from "../scenarios/own-config.ts";
import { eventually, type TestHost, trioForTests, untilReady } from "./hosts.ts";

/** docs/dev/facts/proxmox.md#joining-with-guests: pve3, which has been in use, joins pve1 and keeps its guests. */
describeLab("a host with guests", () => {
  const { plan, pve1, pve3 } = trioForTests("mock-guests");
  let guests: string;
  let process: string;

  beforeAll(async () => {
    await fillHost(fixtureOf(plan), "pve3");
    await well(pve1, `pvecm create lab --link0 ${pve1.address}`);
    // /etc/pve is read-only until corosync has its quorum.
    await untilReady(pve1);
    guests = await well(pve3, GUESTS);
    process = await well(pve3, "cat /run/qemu-server/100.pid");
  });

  async function well(host: TestHost, script: string, input = ""): Promise<string> {
    const { exitCode, stdout, stderr } = await host.sh(script, { input, timeoutMs: 120_000 });
    if (exitCode !== 0) throw new Error(`${script} on ${host.name}: ${exitCode} ${stderr}`);
    return stdout.trim();
  }

  const join = (...more: string[]) =>
    pve3.run(
      ["pvecm", "add", pve1.address, "--link0", pve3.address, "--nodeid", "3", "--use_ssh", "1", ...more],
      { timeoutMs: 120_000 },
    );

  test.each([pve1, pve3])("has services that freeze and thaw: $release", async (host) => {
    const systemctl = async (words: string) => {
      const { exitCode, stdout, stderr } = await host.sh(`systemctl ${words}`);
      return [exitCode, `${stdout}${stderr}`.trim()];
    };
    const both = "pve-firewall pvescheduler";
    const states = async () => (await systemctl(`show -P FreezerState ${both}`))[1];
    // Again is no error.
    for (const words of [`freeze ${both}`, `freeze ${both}`]) expect(await systemctl(words)).toEqual([0, ""]);
    expect(await states()).toBe("frozen\n\nfrozen");
    const [refusal, inactive] =
      host.release === "pve9"
        ? ["Cannot perform operation on frozen unit pve-firewall.service.", "Unit is not active"]
        : ["", "Unit is inactive."];
    expect(await systemctl("restart pve-firewall")).toEqual([refusal ? 1 : 0, refusal]);
    for (const words of ["thaw pve-firewall", "thaw pve-firewall", "stop pve-firewall"])
      expect(await systemctl(words)).toEqual([0, ""]);
    // The other one is thawed all the same.
    expect(await systemctl(`thaw ${both}`)).toEqual([
      1,
      `Failed to thaw unit pve-firewall.service: ${inactive}`,
    ]);
    expect(await states()).toBe("running\n\nrunning");
    expect(await systemctl("start pve-firewall")).toEqual([0, ""]);
  });

  test("starts those with `onboot` when it is asked to, and no others", async () => {
    expect(await well(pve3, "qm stop 100; qm status 101; pvesh create /nodes/pve3/startall")).toMatch(
      /^status: stopped\nStarting VM 101\nUPID:pve3:\w+:\w+:\w+:startall::root@pam:$/,
    );
    expect(await well(pve3, "qm status 100; qm status 101")).toBe("status: stopped\nstatus: running");
    process = await well(pve3, "qm start 100; cat /run/qemu-server/100.pid");
  });

  test("has its guests in the cluster before it is a member, and their numbers are taken", async () => {
    await well(pve1, "mkdir -p /etc/pve/nodes/pve3/qemu-server /etc/pve/nodes/pve3/lxc");
    for (const file of ["qemu-server/100", "qemu-server/101", "lxc/102"].map((each) => `${each}.conf`)) {
      const text = await pve3.run(["cat", `/etc/pve/local/${file}`]);
      await well(pve1, `cat >/etc/pve/nodes/pve3/${file}`, text.stdout);
    }
    expect((await pve1.sh("touch /etc/pve/local/lxc/100.conf")).stderr).toContain("File exists");
    const listed = await well(pve1, "pvesh get /cluster/resources --type vm --output-format json");
    expect(JSON.parse(listed)).toMatchObject(
      [100, 101, 102].map((vmid) => ({ vmid, node: "pve3", status: "unknown" })),
    );
    await well(pve1, "printf 'dir: far\\n\\tpath /srv/far\\n\\tnodes pve3\\n\\n' >>/etc/pve/storage.cfg");
    expect(await well(pve1, "pvesm status")).toMatch(/^far +dir +disabled /m);
  });

  test("is refused without force, and joins with it while its VM runs and its frozen firewall stands", async () => {
    const refused = await join();
    expect(refused).toMatchObject({
      exitCode: 0,
      stdout: "detected the following error(s):\n* this host already contains virtual guests\n",
      stderr: "Check if node may join a cluster failed!\n",
    });
    const key = await well(
      pve3,
      `ssh-keyscan ${pve1.address} >>/root/.ssh/known_hosts 2>/dev/null; cat /root/.ssh/id_rsa.pub`,
    );
    await well(pve1, "cat >>/etc/pve/priv/authorized_keys", `${key}\n`);
    await well(pve3, "systemctl freeze pve-firewall pvescheduler");
    const joined = await join("--force", "1");
    expect(joined).toMatchObject({ exitCode: 0, stderr: "" });
    expect(joined.stdout).toStartWith(
      `${refused.stdout}\nWARNING : detected error but forced to continue!\n\ncopy corosync auth key\n`,
    );
    expect(joined.stdout).toEndWith("successfully added node 'pve3' to cluster.\n");
    expect(await well(pve3, "tail -n 1 /run/lab-pve-firewall")).toBe("enable: 1, rules: 10");
    await well(pve3, "systemctl thaw pve-firewall pvescheduler");
    await eventually("the firewall follows the cluster's files", async () =>
      (await well(pve3, "tail -n 1 /run/lab-pve-firewall")) === "enable: 0, rules: 0" ? true : undefined,
    );
    expect(await well(pve3, GUESTS)).toBe(guests);
    expect(await well(pve3, "qm status 100; cat /run/qemu-server/100.pid")).toBe(
      `status: running\n${process}`,
    );
  });

  test("finds its last own state in the dump that the join made", async () => {
    const dump = "zcat /var/lib/pve-cluster/backup/config-*.sql.gz | sqlite3 /tmp/old.db";
    const path = `select n.name, d.name, hex(f.data) from tree f
      join tree d on d.inode = f.parent join tree n on n.inode = d.parent where f.name = '100.conf'`;
    const [node, folder, hex = ""] = (await well(pve3, `${dump}; sqlite3 /tmp/old.db "${path}"`)).split("|");
    expect([node, folder]).toEqual(["pve3", "qemu-server"]);
    expect(`${Buffer.from(hex, "hex")}`).toBe(
      (await pve3.run(["cat", "/etc/pve/local/qemu-server/100.conf"])).stdout,
    );
  });

  test("starts them after a power cut as soon as there is quorum, and not before", async () => {
    await well(pve3, "sync");
    await crashHost(plan, pve3);
    await cutRole(plan, "pve3");
    await bootHost(plan, pve3, undefined, 15_000);
    const waiting = pve3.run(["pvesh", "create", "/nodes/pve3/startall"], { timeoutMs: 120_000 });
    const active = await eventually("the task waits", async () => {
      const { stdout } = await pve3.sh("pvesh get /nodes/pve3/tasks --source active --output-format json");
      return stdout.includes("startall") ? stdout : undefined;
    });
    expect(JSON.parse(active)).toMatchObject([{ type: "startall", node: "pve3", user: "root@pam" }]);
    expect(await well(pve3, "qm status 101")).toBe("status: stopped");
    await heal(plan);
    expect((await waiting).stdout).toStartWith("waiting for quorum ...\ngot quorum\n");
    expect(await well(pve3, "qm status 100; qm status 101")).toBe("status: stopped\nstatus: running");
  });
});

const GUESTS = "cd /etc/pve/local && sha256sum qemu-server/* lxc/*";
