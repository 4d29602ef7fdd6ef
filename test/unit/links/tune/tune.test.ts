import { afterEach, beforeEach, expect, test } from "bun:test";
import { type Host, openGate, openHost, type Writer } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { totemSettings } from "../../../../src/links/forecast/timers.ts";
import { tuneNodes } from "../../../../src/links/tune/tune.ts";
import { openCluster } from "../../../../src/pve/cluster.ts";
import { LOCAL_CONF } from "../../../../src/pve/corosync/files.ts";
import { lockHolder, takeClusterLock } from "../../../../src/pve/lock.ts";
import { fakeSystemd } from "../../pve/fake-systemd.ts";

const node = (id: number) => `node {\n name: pve${id}\n nodeid: ${id}\n ring0_addr: 100.64.0.${id}\n }\n`;
const OLD = `totem {\n cluster_name: tailmox\n}\nnodelist {\n${node(2)}${node(1)}}\n`;
const MASTER = "/etc/pve/corosync.conf";
const GUARD = "/etc/systemd/system/tailmox-tune.service";

/** pve1 keeps the lock, pve2 tunes. */
let systemd: ReturnType<typeof fakeSystemd>;
let here: Host;
let keeper: Host;
const open = (transport: Writer) => openHost(transport, openGate(noJournal), noJournal);

beforeEach(async () => {
  systemd = fakeSystemd();
  keeper = open(systemd.transport);
  const { transport } = fakeSystemd();
  await transport.write(MASTER, OLD, 0o644);
  await transport.write(LOCAL_CONF, OLD, 0o644);
  here = open({ ...transport, name: "pve2" });
});
afterEach(() => systemd.end());

function tune(told: string[]): Promise<unknown> {
  const settings = totemSettings.parse({});
  const edits = { totem: {}, link: {} };
  const tuning = {
    id: "0011223344556677",
    texts: { old: OLD, new: `${OLD}# new\n`, back: `${OLD}# back\n` },
    settings: { old: settings, new: settings },
    edits: { old: edits, new: edits },
    confirmWithinMs: 60_000,
  };
  const shown = { update: (words: string) => told.push(words), ok: () => undefined, warn: () => undefined };
  const ui = { display: { step: () => shown }, keep: async () => true };
  return tuneNodes(openCluster(here), [keeper, here], tuning, ui).catch((error: unknown) => error);
}

test("a tuning waits for a host that is joining, and does not use the old node list", async () => {
  const joiner = { name: "pve3", address: "100.64.0.3", work: "is joining" };
  const join = await takeClusterLock(keeper, joiner, { waitMs: 0, doing: () => undefined });
  const told: string[] = [];
  const tuned = tune(told);
  await Bun.sleep(100);
  expect(told).toEqual(["pve3 (100.64.0.3) is joining; waiting for the lock"]);
  await here.change({ what: "pvecm addnode", undo: "" }, (writer) =>
    writer.write(MASTER, `${OLD}# joined\n`, 0o644),
  );
  await join.release();
  expect(await tuned).toMatchObject({ code: "E_TUNE_CHANGED" });
  expect(await keeper.text(GUARD)).toBeUndefined();
});

test("no host joins while a tuning runs, and the lock is free when it has failed", async () => {
  const { write } = systemd.transport;
  const holders: (string | undefined)[] = [];
  keeper = open({
    ...systemd.transport,
    run: async (argv, options) => ({ ...(await systemd.transport.run(argv, options)), exitCode: argv[1] === "is-active" ? 3 : 0 }),
    write: async (path, content, mode) => {
      if (path === GUARD) holders.push(await lockHolder(systemd.transport));
      await write(path, content, mode);
    },
  });
  // Its unit does not run here.
  expect(await tune([])).toMatchObject({ code: "E_TUNE_GUARD" });
  expect(holders).toEqual(["pve2 (100.64.0.2) is changing corosync's timeouts"]);
  expect(await lockHolder(keeper)).toBeUndefined();
});
