import { afterEach, expect, mock, spyOn, test } from "bun:test";
import { assertOff, forceQuorum, primaryRisks } from "../../../../src/quorum/splits/force-quorum.ts";
import { PUT_BACK_FILE } from "../../../../src/state/records/put-back.ts";
import { type Answers, fakeHost } from "../../fake-host.ts";
import { guestOf } from "../../placement/assessed.ts";
import { confWith, partitionOf } from "./partition-of.ts";

afterEach(() => mock.restore());

const answersOf = (quorate: "Yes" | "No", mode: string) => ({
  "corosync-quorumtool": `Nodes: 1\nQuorate: ${quorate}\nExpected votes: 1\nTotal votes: 1\nQuorum: 1\n`,
  stat: `${mode}\n`,
});

function stepOn(conf: string, answers: Answers) {
  const { transport, changes } = fakeHost({}, answers);
  const partition = partitionOf({ conf }, transport);
  const [step, [{ shell }]] = [forceQuorum(partition), partition.members];
  return { changes, check: () => step.check?.(shell), run: () => step.do(shell, () => undefined) };
}

test.each([
  ["a QDevice of several votes", 3, "QDevice host"],
  ["no QDevice", 0, "check pvecm status"],
])("the advice for a single node with %s that does not regain quorum", async (_, qdeviceVotes, advice) => {
  let nowMs = 0;
  spyOn(performance, "now").mockImplementation(() => (nowMs += 61_000));
  await expect(stepOn(confWith([1], qdeviceVotes), answersOf("No", "555")).run()).rejects.toMatchObject({
    code: "E_RECOVER",
    fix: expect.stringContaining(advice),
  });
});

test.each([
  ["Yes", "755", true],
  ["Yes", "555", false],
  ["No", "755", false],
] as const)("with quorum %p and /etc/pve in mode %s, the step is done: %p", async (quorate, mode, isDone) => {
  expect(await stepOn(confWith([1, 1]), answersOf(quorate, mode)).check()).toBe(isDone);
});

test.each([
  [2, []],
  [4, ["2"]],
])("one of %i nodes still needs the vote of a QDevice that responds", async (nodes, expected) => {
  const { changes, run } = stepOn(confWith(Array(nodes).fill(1), 1), answersOf("Yes", "755"));
  await run();
  expect(changes.flatMap((line) => /(?:expected|-e) (\d+)$/.exec(line)?.[1] ?? [])).toEqual(expected);
});

test("a forced quorum is noted, so that the merge after the split need not ask the owner", async () => {
  const { changes, run } = stepOn(confWith([1, 1]), answersOf("Yes", "755"));
  await run();
  expect(changes).toContain(`write ${PUT_BACK_FILE}`);
});

test("nothing has to be confirmed if only the QDevice is missing", async () => {
  const partition = partitionOf({ conf: confWith([1], 1) });
  expect(await assertOff(partition, [], { acceptRisks: [], yes: true }, { ask: undefined })).toBeUndefined();
});

const WITHOUT_PRIMARY = partitionOf({ conf: confWith([1, 2]) });
const ON_NAS = "scsi1: nas:1/vm-1-disk-1.raw";

test("one shared disk among a guest's others is enough to keep the primary unplugged", () => {
  expect(primaryRisks(WITHOUT_PRIMARY, [guestOf()], [])).toEqual([]);
  expect(primaryRisks(WITHOUT_PRIMARY, [guestOf(ON_NAS)], [])).toMatchObject([{ code: "E_RISK" }]);
});

test("naming the other guests is not offered if HA would start one of the endangered ones", () => {
  const underHa = guestOf(ON_NAS, { haResources: "vm: 2\n\tstate started\n" }, "2");
  expect(primaryRisks(WITHOUT_PRIMARY, [guestOf(ON_NAS)], [])[0]?.fix).toContain("VMID");
  expect(primaryRisks(WITHOUT_PRIMARY, [guestOf(ON_NAS), underHa], [])[0]?.fix).not.toContain("VMID");
});
