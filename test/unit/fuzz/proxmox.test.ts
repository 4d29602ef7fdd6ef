import { expect, test } from "bun:test";
import * as fc from "fast-check";
import type { Reader } from "../../../src/host/host.ts";
import { readState } from "../../../src/host/state-file.ts";
import { isFirewallOn } from "../../../src/membership/import/firewall-settings.ts";
import { mergePve } from "../../../src/membership/import/merge.ts";
import { parseFirewall } from "../../../src/pve/firewall.ts";
import { macsOf, parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { describeCluster, parseMembers } from "../../../src/pve/membership.ts";
import { parsePublishedAddress } from "../../../src/pve/node.ts";
import { readJoinOutput } from "../../../src/pve/pvecm.ts";
import { parseQuorum } from "../../../src/pve/quorum.ts";
import { daysLeft } from "../../../src/pve/web-certificate.ts";
import { CREATED_STATE } from "../../../src/state/records/created.ts";
import { ownConfig } from "../membership/import/samples.ts";
import { anyJsonLike, anyText } from "./texts.ts";

const RUNS = { numRuns: 500 };
const MEMBERS = {
  nodename: "pve1",
  version: 4,
  cluster: { name: "tailmox", version: 2, nodes: 2, quorate: 1 },
  nodelist: { pve1: { id: 1, online: 1, ip: "100.64.0.1" }, pve2: { id: 2, online: 0 } },
};
const STATUS = `Name:             tailmox
Quorate:          Yes
Expected votes:   2
Total votes:      2
Quorum:           2  \nFlags:            Quorate \n0x00000001          1 100.64.0.1 (local)
0x00000002          1 100.64.0.2
`;

test(".members, however damaged, is read whole or not at all, and never quorate by accident", async () => {
  await fc.assert(
    fc.property(fc.oneof(anyJsonLike(MEMBERS), anyText(JSON.stringify(MEMBERS))), (text) => {
      const members = parseMembers(text);
      if (!members) return;
      expect(typeof members.nodeName).toBe("string");
      if (members.cluster?.quorate) expect(text).toMatch(/"quorate"\s*:\s*1/);
      describeCluster(text, members, undefined);
    }),
    RUNS,
  );
});

test("pvecm status, however damaged, is quorate only where it says so, with figures", async () => {
  await fc.assert(
    fc.property(anyText(STATUS), (text) => {
      const status = parseQuorum(text);
      if (!status) return;
      if (status.quorate) expect(text).toMatch(/Quorate:\s+Yes/);
      expect([status.expectedVotes, status.totalVotes].every(Number.isInteger)).toBe(true);
    }),
    RUNS,
  );
});

test("Proxmox's files and the words of its tools are read without a fault", async () => {
  const guest = "name: opnsense\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr0\n[snap]\nnet0: x\n";
  const firewall =
    "[OPTIONS]\nenable: 1\npolicy_in: DROP\n[IPSET management]\n192.168.1.0/24\n!10.0.0.1 # x\n";
  const files = "nfs: nas\n\tserver 10.0.0.5\nuser:root@pam:1:0:::::\n";
  const join =
    "Request addition of this node\nwaiting for quorum...OK\nsuccessfully added node 'pve2' to cluster.\n";
  const journal = "resolved node name 'pve1' to '100.64.0.1' for default node IP address\n";
  const created = { cluster: "tailmox", by: "tailmox up", at: "2026-01-01T00:00:00Z" };
  await fc.assert(
    fc.property(
      fc.oneof(anyText(guest, firewall, files, join, journal), anyJsonLike(created)),
      async (text) => {
        for (const [mac] of macsOf("100", parseGuestConfig(text)))
          expect(mac).toMatch(/^([0-9a-f]{2}:){5}[0-9a-f]{2}$/);
        parseFirewall(text);
        isFirewallOn(text);
        const files = new Map(Object.keys(ownConfig({ node: "pve3" })).map((path) => [path, text]));
        mergePve(files, files, { node: "pve3", members: ["pve1"] });
        readJoinOutput(text, text);
        parsePublishedAddress(text, "pve1");
        daysLeft(text);
        const reader: Pick<Reader, "text"> = { text: async () => text };
        await readState(reader, CREATED_STATE).catch((error: unknown) =>
          expect(error).toMatchObject({ code: "E_STATE_FILE" }),
        );
      },
    ),
    RUNS,
  );
});
