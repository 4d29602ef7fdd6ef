import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, type Said, startFixture } from "./fixture.ts";

const PLACES = ["a", "b", "c", "d", "e"];

describeLab("five fresh hosts that run tailmox up at the same moment", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startFixture("proof-concurrent", {
      sites: PLACES.map((name) => ({ name })),
      hosts: PLACES.map((site, index) => ({
        name: `pve${index + 1}`,
        site,
        release: index % 2 === 0 ? ("pve9" as const) : ("pve8" as const),
        tailscale: true,
      })),
    });
  });
  afterAll(() => fixture.close());

  test("become one cluster with the passwords of all", async () => {
    const runs = await allUp(names(), "7m", "--password-file", "/root/passwords");
    await expectWhole(runs);
  });

  test("without passwords one creates the cluster, and the others join only when --join names it", async () => {
    await fixture.back();
    const all = await allUp(names(), "1m");
    const founders = all.filter(({ text }) => text.includes("is the first node of the new cluster"));
    expect(founders.map(({ name, exitCode }) => [name, exitCode])).toEqual([["pve1", 0]]);
    for (const { exitCode, text } of all.slice(1)) {
      // A host that asks after the founder's run has ended learns nothing about its cluster.
      expect(text).toMatch(
        /tailmox up --join pve1 .*E_PEER_UNCONFIRMED, exit 4|tailmox admit .*E_PEER_UNKNOWN, exit 4/,
      );
      expect(exitCode).toBe(4);
    }
    await waitForVotes(fixture.plan, [fixture.host("pve1")], { quorate: true, votes: 1 });
  });

  test("become one cluster when somebody on the first lets in the others one by one", async () => {
    const others = names().slice(1);
    const joining = allUp(others, "7m", "--join", "pve1");
    for (const name of others) {
      const admitted = await fixture.admit("pve1", name, "4m");
      expect(admitted.exitCode).toBe(0);
    }
    await expectWhole(await joining);
    expect(await fixture.sh("pve1", "cat /etc/pve/priv/authorized_keys")).not.toContain("tailmox admit-");
  });

  function names(): string[] {
    return fixture.plan.hosts.map(({ name }) => name);
  }

  async function allUp(hosts: readonly string[], wait: string, ...more: string[]): Promise<Run[]> {
    const runs = await Promise.all(
      hosts.map(async (name) => {
        const since = performance.now();
        const said = await fixture.tailmox(name, "up", "--yes", "--web", "none", "--wait", wait, ...more);
        return { name, ...said, seconds: Math.round((performance.now() - since) / 1000) };
      }),
    );
    for (const { name, exitCode, seconds } of runs) console.log(`== ${name}: ${exitCode}, ${seconds} s`);
    return runs;
  }

  async function expectWhole(runs: readonly Run[]): Promise<void> {
    expect(runs.filter(({ exitCode }) => exitCode !== 0).map(({ name }) => name)).toEqual([]);
    await waitForVotes(fixture.plan, fixture.plan.hosts, { quorate: true, votes: 5 });
    const again = await allUp(names(), "1m");
    expect(again.filter(({ text }) => !text.includes("Nothing to do")).map(({ name }) => name)).toEqual([]);
  }
});

interface Run extends Said {
  readonly name: string;
  readonly seconds: number;
}
