import { expect, test } from "bun:test";
import { actionOf } from "../../../src/host/actions.ts";
import { because, routinely, serviceGate } from "../../../src/host/unattended.ts";
import { withModule } from "../../../src/quorum/no-quorum/module.ts";
import { type Simulator, simulate, type Work } from "../../sim/simulator.ts";
import { eventsOf, journalOf } from "../../sim/unattended.ts";

const GUEST = { id: "100", tool: "qm" } as const;
const CHANGE = { what: "qm stop 100", undo: "nothing", action: actionOf(["qm", "stop", "100"]) };

function inService(work: Work<unknown>): Promise<Simulator> {
  return simulate({}, async (sim) => {
    await sim.addGuest("100");
    await sim.run("pve1", work, { isService: true });
    return sim;
  });
}

test("an action is an event with its innermost reason, unless it is part of routine work", async () => {
  const sim = await inService(async ({ guests, here }) => {
    await because("a", () => because("b\nc", () => guests.stop(here, GUEST)));
    await routinely("d", () => because("e", () => guests.start(here, GUEST)));
  });
  expect(eventsOf(sim)).toEqual(["Stopped guest 100 on pve1, because b c"]);
  expect(journalOf(sim)).toContain("Started guest 100 on pve1, because e");
});

test("the simulator fails if a service gives no reason, or declares no action", async () => {
  await expect(inService(({ guests, here }) => guests.stop(here, GUEST))).rejects.toThrow(
    "outside because()",
  );
  const undeclared: Work<unknown> = ({ here }) =>
    because("a", () => here.change({ what: "b", undo: "c" }, (writer) => writer.run(["qm", "stop", "100"])));
  await expect(inService(undeclared)).rejects.toThrow("without an action");
});

test("a change without an effect is no event, and a repeated failure is one", async () => {
  const lines: string[] = [];
  const gate = serviceGate((line) => lines.push(line));
  await gate.pass("pve1", { ...CHANGE, hadEffect: (wasRunning: boolean) => wasRunning }, async () => false);
  for (const message of ["first", "second"])
    await expect(gate.pass("pve1", CHANGE, () => Promise.reject(new Error(message)))).rejects.toThrow(
      message,
    );
  expect(lines.filter((line) => line.startsWith("<"))).toEqual(["<4>Tried to stop guest 100 on pve1"]);
});

test("a log that fails does not block the action", async () => {
  const gate = serviceGate(() => {
    throw new Error("EPIPE");
  });
  expect(await gate.pass("pve1", CHANGE, async () => "stopped")).toBe("stopped");
});

test.each([
  [withModule(GUEST, "start").join(" "), { verb: "start", object: "guest 100" }],
  [withModule({ id: "101", tool: "pct" }, "start").join(" "), { verb: "start", object: "guest 101" }],
  ["ha-manager set vm:100 --state disabled", { verb: "stop", object: "guest 100 through HA" }],
  ["zfs destroy -r a/b", { verb: "delete", object: "a/b", isRoutine: false }],
  ["zfs destroy -d a/b@c", { verb: "delete", object: "a/b@c", isRoutine: true }],
  ["zfs rollback -r a/b@c", { verb: "roll back", object: "a/b to the snapshot c" }],
  ["qm guest cmd 100 ping", undefined],
] as const)("the action of %s", (command, action) => {
  expect(actionOf(command.split(" "))).toEqual(action);
});
