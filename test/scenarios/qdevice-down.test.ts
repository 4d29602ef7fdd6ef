import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import scenario from "../../lab/scenarios/qdevice.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "./fixture.ts";
import { untilWritable } from "./lan-site.ts";
import { allowVotes, logInWitness } from "./witness.ts";

describeLab("one of two nodes and the QDevice are both down", () => {
  let fixture: Fixture;
  const RISKS = ["--yes", "--accept-risk", "node-is-off,alive"];

  beforeAll(async () => {
    const hosts = scenario.hosts.map((host) => ({ ...host, release: "pve9" as const }));
    fixture = await startFixture("proof-qdevice-down", { ...scenario, hosts });
    for (const host of ["pve1", "pve2"]) expect((await fixture.up(host)).exitCode).toBe(0);
    await logInWitness(fixture);
    await allowVotes(fixture, "tcp:5403");
    expect((await fixture.tailmox("pve1", "qdevice", "add", "root@witness", "--yes")).exitCode).toBe(0);
  });
  afterAll(() => fixture.close());

  test("recover restores quorum, and the vote counts again when the other node returns", async () => {
    await loseBothAndRecover();
    await bootHost(fixture.plan, fixture.host("pve1"));
    await untilExpected(3);
    await untilWritable(fixture, ["pve1", "pve2"], 2);
    await qnetd("start");
    await untilWritable(fixture, ["pve1", "pve2"], 3);
  });

  test("the vote counts again when the QDevice returns first", async () => {
    await loseBothAndRecover();
    await qnetd("start");
    await untilWritable(fixture, ["pve2"], 2);
  });

  test("remove leaves a single node with quorum while the QDevice stays down", async () => {
    await qnetd("stop");
    await recover();
    expect((await fixture.tailmox("pve2", "remove", "pve1", ...RISKS)).exitCode).toBe(0);
    await untilExpected(1);
    await untilWritable(fixture, ["pve2"], 1);
    // The service polls every 2 s, so it can outlast the command.
    await fixture.sh("pve2", "while systemctl is-active -q tailmox-qdevice-vote; do sleep 1; done", 20_000);
    await untilWritable(fixture, ["pve2"], 1);
  });

  const qnetd = (verb: string) => fixture.sh("witness", `systemctl ${verb} corosync-qnetd`);
  const until = (pattern: string) =>
    fixture.sh("pve2", `until corosync-quorumtool -s | grep -Eq '${pattern}'; do sleep 1; done`, 90_000);
  const untilExpected = (votes: number) => until(`^Expected votes: +${votes}$`);

  async function loseBothAndRecover(): Promise<void> {
    await qnetd("stop");
    await crashHost(fixture.plan, fixture.host("pve1"));
    await recover();
  }

  async function recover(): Promise<void> {
    await waitForVotes(fixture.plan, [fixture.host("pve2")], { quorate: false, votes: 1 });
    expect((await fixture.tailmox("pve2", "recover", ...RISKS)).exitCode).toBe(0);
    await untilWritable(fixture, ["pve2"], 1);
  }
});
