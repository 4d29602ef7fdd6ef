import { describe, expect } from "bun:test";
import { PLANNED_ABSENCE_FILE } from "../../../src/state/records/planned-absence.ts";
import { offerKernel, offerPackage } from "../../sim/programs/upgrade.ts";
import type { Simulator } from "../../sim/simulator.ts";
import {
  APT,
  addGuest,
  BOTH_GUESTS,
  expectUntouched,
  failure,
  on,
  once,
  reboots,
  running,
  scenario,
  upgrade,
} from "./simulated.ts";

const NO_QUORUM = "the other nodes lose quorum while pve2 restarts";

describe("in a cluster of two nodes", () => {
  const TWO = { nodes: 2 };

  scenario(
    "--yes does not cover the loss of quorum",
    async (sim) => {
      expect(await failure(sim)).toMatchObject({ code: "E_RISK", message: NO_QUORUM });
      expect(sim.logged(/./)).toEqual([]);
    },
    TWO,
  );

  scenario(
    "the accepted risk also holds for the run that resumes",
    async (sim) => {
      let reply: { exitCode: number } | undefined = { exitCode: 1 };
      on(sim, APT, () => reply);
      await failure(sim, { acceptRisks: ["no-quorum"] });
      expect(sim.output).toContain(`!! ${NO_QUORUM}.`);
      reply = undefined;
      expect((await upgrade(sim)).outcome).toBe("upgraded");
      expect([reboots(sim), running(sim)]).toEqual([["pve2"], BOTH_GUESTS]);
    },
    TWO,
  );

  scenario(
    "HA makes it a refusal that no flag overrides",
    async (sim) => {
      await addGuest(sim, "100", { on: "pve1", ha: true });
      expect(await failure(sim, { acceptRisks: ["no-quorum"] })).toMatchObject({
        code: "E_UPGRADE_REFUSED",
        message: NO_QUORUM,
      });
    },
    TWO,
  );

  scenario(
    "a run on the remaining node waits for the reboot of the other",
    async (sim) => {
      await upgrade(sim, { acceptRisks: ["no-quorum"] }, "pve2");
      await sim.wait(30_000);
      expect((await upgrade(sim)).outcome).toBe("upgraded");
      expect(running(sim)).toEqual(BOTH_GUESTS);
    },
    TWO,
  );
});

scenario("a cluster with a failed node is not upgraded", async (sim) => {
  await sim.crash("pve3");
  expect((await failure(sim, { acceptRisks: ["no-quorum"] })).code).toBe("E_UPGRADE_REFUSED");
  expect(sim.logged(/systemd-run|qm /)).toEqual([]);
});

/** The cluster stays healthy without a node that is marked as away, but it has no spare vote any more. */
function leave(sim: Simulator): void {
  sim.node("pve1").write(PLANNED_ABSENCE_FILE, "100.64.0.3 pve3 catches-up\n");
  sim.node("pve3").crash();
  sim.formRings();
}

const MOMENTS = [
  ["between the plan and its checkpoint", /^pve2: qm status/, /tailmox-upgrade/],
  ["before its packages are installed", /^pve1: change-pve/, APT],
  ["while its packages are installed", APT, /qm shutdown/],
  ["while its guests shut down", /qm shutdown 201/, /systemctl reboot/],
] as const;

for (const [moment, command, nextStep] of MOMENTS) {
  scenario(`a node is not restarted if the spare vote is lost ${moment}`, async (sim) => {
    sim.node("pve1").write("/etc/pve/replication.cfg", "");
    once(sim, command, () => leave(sim));
    expect((await failure(sim)).message).toBe(NO_QUORUM);
    expect(sim.logged(nextStep)).toEqual([]);
    expectUntouched(sim);
  });
}

scenario("a node is not rebooted if another one fails while its guests shut down", async (sim) => {
  sim.node("pve1").write("/etc/pve/replication.cfg", "");
  once(sim, /qm shutdown 201/, () => sim.node("pve3").crash());
  expect((await failure(sim, { acceptRisks: ["no-quorum"] })).message).toContain("not healthy enough");
  expectUntouched(sim);
});

scenario("the next node is begun only when the previous one has quorum and runs its guests", async (sim) => {
  offerKernel(sim.node("pve3"));
  let seen: unknown;
  once(sim, /^pve3: systemd-run .*dist-upgrade/, () => (seen = running(sim)));
  let isQuorumLost = false;
  sim.clock.every(1_000, () => (isQuorumLost ||= !sim.node("pve1").isQuorate));
  await upgrade(sim);
  expect([reboots(sim), seen, isQuorumLost]).toEqual([["pve2", "pve3"], BOTH_GUESTS, false]);
});

scenario("an update that leaves the last node unhealthy is not reported as a success", async (sim) => {
  offerPackage(sim.node("pve2"));
  once(sim, APT, () => sim.node("pve2").write("/etc/corosync/authkey", "another key"));
  expect((await failure(sim)).message).toContain("not healthy enough");
});

for (const [missing, command, reply] of [
  ["it has no quorum", /^pve2: corosync-quorumtool -s$/, { exitCode: 2 }],
  ["it is starting its guests", /^pve2: systemctl show pve-guests/, { stdout: "Job=7\n" }],
] as const) {
  scenario(`a rebooted node is not back while ${missing}`, async (sim) => {
    on(sim, command, () => (reboots(sim).length > 0 ? reply : undefined));
    expect((await failure(sim, { waitMs: 300_000 })).message).toEndWith(missing);
    expect(sim.logged(/qm start/)).toEqual([]);
  });
}

for (const primary of ["pve1", "pve2"]) {
  scenario(
    `no risk has to be accepted if ${primary} is at the primary site`,
    async (sim) => {
      expect((await upgrade(sim)).outcome).toBe("upgraded");
      expect([reboots(sim), running(sim)]).toEqual([["pve2"], BOTH_GUESTS]);
      expect(sim.output.join().includes("read-only while it restarts")).toBe(primary === "pve2");
    },
    { nodes: 2, primary },
  );
}
