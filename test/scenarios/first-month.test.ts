import { afterAll, beforeAll, expect, test } from "bun:test";
import { takeDown } from "../../lab/down.ts";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { giveSecrets } from "../../lab/flows/give-secrets.ts";
import { switchOn } from "../../lab/machines/boot.ts";
import { planLab } from "../../lab/plan.ts";
import { parseScenario } from "../../lab/scenarios/load.ts";
import { labUp } from "../../lab/up.ts";
import { waitFor } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { allFindingsOn, untilFindings } from "./findings.ts";
import { type Fixture, fixtureOf } from "./fixture.ts";
import { cutPower, until, untilWritable } from "./lan-site.ts";

const NAME = "proof-first-month";
const NODES = ["pve1", "pve2"];
const RULES = "/etc/pve/nodes/pve2/host.fw";
const OWN_RULES = "# mine\n[OPTIONS]\nlog_level_in: nolog";

/** Each test goes on where the one before ended. */
describeLab("the first month of a cluster", () => {
  let lab: Fixture;
  let flags: string[];
  const succeeds = async (host: string, ...argv: string[]) => {
    const { exitCode, text } = await lab.tailmox(host, ...argv, "--yes");
    expect({ exitCode, text }).toMatchObject({ exitCode: 0 });
    return text;
  };
  const finding = async (host: string, id: string) =>
    (await allFindingsOn(lab, host)).find((one) => one.id === id);

  const expectNoInternet = async () => {
    const found = await untilFindings(lab, "pve2", (all) => all.includes("no-internet pve2"));
    expect(found.filter((one) => !one.startsWith("stale-device"))).toEqual(["no-internet pve2"]);
  };

  beforeAll(async () => {
    const hosts = [
      { name: "pve1", site: "home", release: "pve9", tailscale: true },
      { name: "pve2", site: "barn", release: "pve9", tailscale: true },
      { name: "laptop", site: "barn", release: "pve9", plain: true },
    ];
    const sites = ["home", "barn"].map((name) => ({ name, nat: true }));
    const scenario = parseScenario({ name: NAME, summary: NAME, tailnet: "hosted", sites, hosts }, NAME);
    await takeDown(planLab(NAME, scenario));
    lab = fixtureOf(await labUp(NAME, scenario));
    flags = await giveSecrets(lab.plan);
    await succeeds("pve1", "up", "--create", "--web", "none", ...flags);
  });
  afterAll(() => lab.close());

  test("a join and check ignore the old device of a reinstalled host, and doctor names it", async () => {
    await succeeds("pve2", "up", "--staging", "--web", "none", ...flags);
    const old = (await lab.sh("pve2", "tailscale ip -4")).trim();
    await lab.sh(
      "pve2",
      `systemctl stop tailscaled; rm /var/lib/tailscale/tailscaled.state; systemctl start tailscaled
       printf '%s' '${OWN_RULES}' > ${RULES}`,
    );
    const text = await succeeds("pve2", "up", "--join", "pve1", "--web", "serve", ...flags);
    expect(text).toContain(`(${old}) is offline and is not a node of the cluster`);
    expect(text).not.toContain("cannot form a cluster");
    expect(await finding("pve1", "stale-device")).toMatchObject({ members: ["pve2"] });
    const checked = await lab.tailmox("pve1", "check");
    expect(checked).toMatchObject({ exitCode: 0, text: expect.stringContaining(`(${old}) is offline`) });
    expect((await lab.tailmox("pve1", "check", old)).exitCode).toBe(4);
  });

  test("each node's firewall admits its own LAN, and doctor restores a missing rule", async () => {
    const network = (name: string) => lab.host(name).lan.address.replace(/\d+$/, "0/24");
    for (const name of NODES)
      expect(await lab.sh("pve1", `cat /etc/pve/nodes/${name}/host.fw`)).toContain(
        `-source ${network(name)} `,
      );
    // The mock's firewall filters nothing.
    const isReal = await lab.holds("pve2", "test -x /usr/sbin/pve-firewall");
    const { address } = lab.host("pve2").lan;
    const expectOpen = async (isOpen: boolean) => {
      for (const port of isReal ? [22, 8006] : [])
        await until(lab, "laptop", `${isOpen ? "" : "!"} timeout 3 bash -c '</dev/tcp/${address}/${port}'`);
    };
    await lab.sh(
      "pve2",
      "mkdir -p /etc/pve/firewall; printf '[OPTIONS]\\nenable: 1\\n' > /etc/pve/firewall/cluster.fw",
    );
    // A running pve-firewall remembers the network from before the join.
    await lab.sh("pve2", "systemctl restart pve-firewall");
    if (isReal) await until(lab, "pve2", "iptables -S PVEFW-HOST-IN | grep -q -- '--dports 22,'");
    await expectOpen(true);
    await lab.sh("pve2", `printf '%s' '${OWN_RULES}' > ${RULES}`);
    await expectOpen(false);
    expect(await finding("pve1", "lan-locked-out")).toMatchObject({ members: ["pve2"] });
    await lab.tailmox("pve1", "doctor", "--fix", "--yes", "--wait", "16s");
    await expectOpen(true);
    expect(await lab.sh("pve2", `cat ${RULES}`)).toContain(`-source ${network("pve2")} `);
  });

  test("after a logout, doctor's advice brings back the node and its web interface", async () => {
    await lab.sh("pve2", "tailscale logout");
    const fix = (await finding("pve2", "tailscale-down"))?.fix ?? "";
    const [, advice = ""] = /^on pve2: tailmox (up --login-server \S+) /.exec(fix) ?? [];
    const text = await succeeds("pve2", ...advice.split(" "), "--auth-key-file", "/root/tailnet.key");
    expect(text).toMatch(/Web +ok +https:\S+, certificate valid/);
    await untilWritable(lab, NODES);
  });

  test("without internet, before and after a boot, doctor names that and nothing that follows from it", async () => {
    await lab.sh(
      "pve2",
      "echo 'migration: type=insecure,network=100.64.0.0/10' >> /etc/pve/datacenter.cfg; sync",
    );
    await cutRole(lab.plan, "router-barn");
    await expectNoInternet();
    await cutPower(lab, ["pve2"]);
    await switchOn(lab.plan, lab.host("pve2"), () => undefined);
    const isBooted = () =>
      lab.holds("pve2", "test -e /etc/pve/.members && tailscale status --json").catch(() => false);
    expect(await waitFor(120_000, 1_000, isBooted)).toBe(true);
    await expectNoInternet();
    await heal(lab.plan);
    await untilWritable(lab, NODES);
  });

  test("after a change of the LAN address, undo points the name to the new one, and removes the rule", async () => {
    const { address } = lab.host("pve2").lan;
    const [now, router] = [99, 1].map((last) => address.replace(/\d+$/, `${last}`));
    await succeeds("pve2", "leave");
    // The name still resolves to the tailnet address.
    expect(await lab.sh("pve2", `cat ${RULES}`)).toContain("tailmox");
    await lab.sh(
      "pve2",
      `ip address del ${address}/24 dev lan0; ip address add ${now}/24 dev lan0; ip route replace default via ${router}`,
    );
    await succeeds("pve2", "undo");
    expect(await lab.sh("pve2", "hostname -i")).toBe(`${now}\n`);
    expect(await lab.sh("pve2", `cat ${RULES}`)).toBe(OWN_RULES);
    await until(lab, "laptop", `timeout 3 bash -c '</dev/tcp/${now}/22'`);
  });
});
