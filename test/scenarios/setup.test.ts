import { afterAll, beforeAll, expect, test } from "bun:test";
import { takeDown } from "../../lab/down.ts";
import { writeHostFile } from "../../lab/machines/files.ts";
import { planLab } from "../../lab/plan.ts";
import { parseScenario } from "../../lab/scenarios/load.ts";
import withQdevice from "../../lab/scenarios/qdevice.ts";
import { createHeadscaleApiKey } from "../../lab/tailnet/headscale.ts";
import { loginServer } from "../../lab/tailnet/login-server.ts";
import { readPolicy } from "../../lab/tailnet/policy.ts";
import { labUp } from "../../lab/up.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, fixtureOf, STARTABLE } from "./fixture.ts";
import { until } from "./lan-site.ts";
import { WEBHOOK_SERVER } from "./webhook-server.ts";

/** scenarios/setup-on-terminal follows the same command on a terminal, with ZFS and without credentials. */
describeLab("tailmox setup without a terminal, with Headscale's API and without ZFS", () => {
  let lab: Fixture;
  const setup = (host: string, ...more: string[]) =>
    lab.tailmox(
      host,
      "setup",
      "--yes",
      "--login-server",
      loginServer(lab.plan),
      "--credentials",
      "/root/api.key",
      ...more,
    );
  // These hosts have no bridges.
  const statesOn = async (host: string) => {
    const { result } = JSON.parse(await lab.sh(host, "tailmox setup --dry-run --json --skip guest-network"));
    return Object.fromEntries(result.stages.map(({ id, state }: Record<string, string>) => [id, state]));
  };

  beforeAll(async () => {
    const hosts = withQdevice.hosts.map((host) => ({ ...host, tailscale: false }));
    const scenario = parseScenario({ ...withQdevice, name: "setup", hosts }, "setup");
    await takeDown(planLab("setup", scenario));
    lab = fixtureOf(await labUp("setup", scenario));
    const key = await createHeadscaleApiKey(lab.plan);
    for (const node of ["pve1", "pve2"]) {
      await writeHostFile(lab.plan, lab.host(node), "/root/api.key", `${key}\n`, 0o600);
      await until(lab, node, "pvesh get /version");
    }
    await lab.sh(
      "pve1",
      "printf 'dir: local\\n\\tpath /var/lib/vz\\n\\tcontent images\\n' > /etc/pve/storage.cfg",
    );
    await lab.sh("pve1", `qm create 110 ${STARTABLE} --onboot 1 --scsi0 local:0.0078125,format=raw`);
  });
  afterAll(() => lab.close());

  test("the first host prepares the tailnet, creates the cluster, and names the next command", async () => {
    const { exitCode, text } = await setup("pve1", "--create", "--site", "home");
    expect(exitCode).toBe(0);
    expect(text).toContain(`tailmox setup --join pve1 --login-server ${loginServer(lab.plan)}`);
    expect(await readPolicy(lab.plan)).toContain("cache-network-maps");
  });

  test("the next host joins, makes a plain machine the QDevice host, and delivers a test alert", async () => {
    const witness = lab.host("witness").wan?.address;
    const key = (await lab.sh("pve2", "cat /root/.ssh/id_rsa.pub")).trim();
    await lab.sh(
      "witness",
      `mkdir -p /root/.ssh; echo '${key}' >> /root/.ssh/authorized_keys; ${WEBHOOK_SERVER}`,
    );
    await lab.sh(
      "pve2",
      `ssh-keyscan ${witness} >> /root/.ssh/known_hosts; echo http://${witness}:9000/topic > webhook`,
    );
    await writeHostFile(
      lab.plan,
      lab.host("pve2"),
      "/root/password",
      `${lab.host("pve1").password}\n`,
      0o600,
    );

    const { exitCode, text } = await setup(
      ...(["pve2", "--join", "pve1", "--password-file", "/root/password", "--site", "parents"] as const),
      ...[
        "--qdevice",
        `root@${witness}`,
        "--webhook-file",
        "/root/webhook",
        "--skip",
        "guest-network",
        "traffic-shaping",
      ],
    );

    expect(exitCode).toBe(0);
    expect(text).toContain("Not protected by a replica: guest 110 of pve1");
    expect(text).toContain("A Proxmox job of tailmox backs up guest 110");
    expect(await lab.sh("witness", "cat /root/told")).toContain("Test of the tailmox monitor on pve2");
    expect(await lab.sh("witness", "ls /run /var/lib")).not.toContain("tailmox");
    expect(await statesOn("pve1")).toMatchObject({
      ...{
        sites: "done",
        qdevice: "done",
        "primary-site": "not needed",
        alerts: "done",
        "start-without-quorum": "missing",
      },
      ...{ replication: "waiting", backups: "waiting", "test-failover": "waiting" },
    });
  });
});
