import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { describeLab } from "../lab-only.ts";
import { everyFile } from "./every-file.ts";
import { type Fixture, startFixture } from "./fixture.ts";

/** A cluster with the timers of Proxmox VE 8, made by hand, and a host whose packets get lost on their way there. */
describeLab("tailmox up, where the forecast of the join is red,", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startFixture("proof-red", {
      sites: [{ name: "a" }, { name: "b" }],
      hosts: [
        { name: "pve1", site: "a", release: "pve8", tailscale: true },
        { name: "pve2", site: "b", release: "pve8", tailscale: true },
      ],
      defaultLink: { rttMs: 100 },
    });
    await fixture.sh("pve1", "pvecm create office --link0 address=$(tailscale ip -4)");
    await waitForVotes(fixture.plan, [fixture.host("pve1")], { quorate: true, votes: 1 });
    // Each tenth, and not one by chance: of 20 echoes two are lost in every run, and of corosync's packets as many.
    const tenth = "numgen inc mod 10 == 0 drop";
    const rules = ["icmp type echo-request", "meta l4proto udp"].map(
      (what) => `oifname tailscale0 ${what} ${tenth};`,
    );
    const table = `table inet lossy { chain out { type filter hook output priority 0; ${rules.join(" ")} }; }`;
    await fixture.sh("pve2", `nft '${table}'`);
  });
  afterAll(() => fixture.close());

  test("does not join, says how to fix it, and changes nothing on either side", async () => {
    const both = () =>
      Promise.all(
        ["pve1", "pve2"].map((name) => everyFile(fixture, name, { besides: ["/var/log/tailmox.log"] })),
      );
    const before = await both();
    const said = await fixture.up("pve2");
    expect(said.text).toContain("the forecast is red");
    expect(said.text).toMatch(/[\d.]+ membership changes an hour/);
    expect(said.text).toMatch(/then run tailmox tune, which makes the forecast (green|amber)/);
    expect(said.text).toContain("E_RISK, exit 3");
    expect(said.exitCode).toBe(3);
    expect(await both()).toEqual(before);
  });

  test("joins when that risk is accepted, and shows the forecast in the plan", async () => {
    const said = await fixture.up("pve2", "--accept-risk", "forecast-red");
    expect(said.text).toMatch(/Forecast: red/);
    expect(said.exitCode).toBe(0);
    await fixture.sh("pve2", "nft delete table inet lossy");
    await waitForVotes(fixture.plan, fixture.plan.hosts, { quorate: true, votes: 2 });
  });
});
