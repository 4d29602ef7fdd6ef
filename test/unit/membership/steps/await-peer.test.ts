import { expect, test } from "bun:test";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { run } from "../../../../src/host/run.ts";
import script from "../../../../src/membership/steps/await-peer.sh" with { type: "text" };
import { DROP_IN_FILES } from "../../../../src/membership/steps/corosync-drop-in.ts";

const NEVER = 999;
/** The times are seconds after the start of corosync on pve1. */
const USUAL = {
  votes: [2, 1],
  device: "",
  comment: "",
  state: "starting",
  answers: true,
  onlineAt: 3,
  writableAt: 0,
  markAt: 0,
  ssh: "echo pve2_1.last; echo pve2_2.base",
};

test.each<[string, Partial<typeof USUAL>, number]>([
  ["until the other node is online", {}, 5],
  ["until pmxcfs has synchronised", { writableAt: 6 }, 8],
  ["until the other node's changes are back", { markAt: 20 }, 22],
  ["for each period of the other node", { markAt: 20, ssh: "echo pve2_1.last; echo pve1_1.last" }, 22],
  ["for no changes if the other node has never been alone", { ssh: "exit 2", markAt: NEVER }, 5],
  ["to its limit if the other node cannot be asked", { ssh: "exit 255" }, 90],
  ["to its limit for a node that answers only SSH", { onlineAt: NEVER }, 90],
  ["briefly for a node that has not answered", { answers: false, onlineAt: NEVER }, 10],
  ["for the changes of a node that appears late", { answers: false, markAt: 20 }, 22],
  ["only on the primary", { votes: [1, 2] }, 0],
  ["only in a cluster of two", { votes: [2, 1, 1] }, 0],
  ["only without a QDevice", { device: "device {\n}\n" }, 0],
  ["whatever a comment says", { comment: "# was { name: pve }\n" }, 5],
  ["only at boot", { state: "running" }, 0],
])("the script waits %s", async (_, differences, seconds) => {
  const { votes, device, comment, state, answers, onlineAt, writableAt, markAt, ssh } = {
    ...USUAL,
    ...differences,
  };
  const root = await mkdtemp(join(tmpdir(), "await-peer-"));
  const nodes = votes.map(
    (count, index) => `node {\n name: pve${index + 1}\n${comment} quorum_votes: ${count}\n}\n`,
  );
  const files = {
    "etc/corosync/corosync.conf": `nodelist {\n${nodes.join("")}}\nquorum {\n${device}}\n`,
    "etc/pve/.members": '"pve1": { "id": 1, "online": 1},\n"pve2": { "id": 2, "online": 0}\n',
    "etc/pve/priv/tailmox-period-pve1_1": "",
    "run/tailmox-newest-conf/others": "pve2 pve2.invalid\n",
    [`run/tailmox-newest-conf/pve2.${answers ? "conf" : "error"}`]: "",
  };
  const mocks = `TAILMOX_ROOT=$1 now=0
    trap 'echo $now >&2' EXIT
    systemctl() { echo ${state}; }
    timeout() { ${ssh}; }
    touch() { [ $now -ge ${writableAt} ]; }
    sleep() {
      now=$((now + $1))
      [ $now -lt ${onlineAt} ] || echo '"pve2": { "id": 2, "online": 1}' >"$pve/.members"
      [ $now -lt ${markAt} ] || : >"$pve/priv/tailmox-period-pve2_1"
    }\n`;
  try {
    for (const [path, text] of Object.entries(files)) {
      await mkdir(dirname(join(root, path)), { recursive: true });
      await writeFile(join(root, path), text);
    }
    const { exitCode, stderr } = await run(["sh", "-c", mocks + script, "sh", root], { timeoutMs: 60_000 });
    expect([exitCode, stderr]).toEqual([0, `${seconds}\n`]);
  } finally {
    await rm(root, { recursive: true });
  }
});

test("the drop-in holds the guests back for the whole wait, and neither script can stop corosync", () => {
  const [[fetchPath], [awaitPath], [, dropIn]] = DROP_IN_FILES;
  const value = (key: string) => new RegExp(`^${key}=(.*)$`, "m").exec(dropIn)?.[1] ?? "";
  const [program, limitS, ...command] = value("ExecStartPost").split(" ");
  expect(value("Before").split(" ")).toContain("pve-guests.service");
  // systemd ignores the failure of a command that begins with a hyphen.
  expect([value("ExecStartPre"), program]).toEqual([`-/bin/sh ${fetchPath}`, "-/usr/bin/timeout"]);
  expect(command).toEqual(["/bin/sh", awaitPath]);
  expect(Number(limitS)).toBeGreaterThan(90);
  expect(Number(value("TimeoutStartSec"))).toBeGreaterThan(Number(limitS));
});
