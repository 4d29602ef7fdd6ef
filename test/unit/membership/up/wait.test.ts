import { expect, test } from "bun:test";
import { closedGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import type { Beacon } from "../../../../src/links/discovery/beacon.ts";
import { awaitAdmission } from "../../../../src/membership/up/wait.ts";
import type { Membership } from "../../../../src/pve/types.ts";
import { fakeHost } from "../../fake-host.ts";
import { known, WELL } from "./known-peer.ts";
import { OPTIONS, silentProgress } from "./options.ts";

/** What `up` says to a host without a terminal, which cannot log in to its only peer. */
async function notesFor(reach: typeof WELL): Promise<string> {
  const notes: string[] = [];
  const progress = { ...silentProgress, note: (...lines: readonly string[]) => notes.push(...lines) };
  const beacon = { announce: () => undefined } as Partial<Beacon> as Beacon;
  const { transport } = fakeHost({ "/root/.ssh/id_rsa.pub": "ssh-rsa AAAAB3 root@pve2\n" }, {});
  const membership: Membership = { kind: "standalone", guests: 0 };
  const context = {
    host: openHost(transport, closedGate, noJournal),
    own: { membership },
    tailnet: { address: "100.64.0.2" },
    options: OPTIONS,
    ui: { progress, beacon, ask: undefined, journal: noJournal },
  } as unknown as Parameters<typeof awaitAdmission>[0];
  await awaitAdmission(context, [known("pve1", "100.64.0.1", { reach })], 0);
  return notes.join("\n");
}

test("a host waits for authorization even if the peer's tailmox answered only in the network test", async () => {
  const facts = { node: "pve1", tailmox: "0.1.0", pve: "9.1.2" };
  expect(await notesFor({ ...WELL, beacon: { echoes: new Map(), facts } })).toContain("run tailmox admit on");
  expect(await notesFor(WELL)).toBe("");
});
