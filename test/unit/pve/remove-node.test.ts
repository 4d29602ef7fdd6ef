import { describe, expect, test } from "bun:test";
import { closedGate, openGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { removeNode } from "../../../src/pve/pvecm.ts";
import { fakeHost } from "../fake-host.ts";

const status = (quorate: "Yes" | "No", present: number, expected: number) =>
  `Quorate:          ${quorate}\nExpected votes:   ${expected}\nTotal votes:      ${present}\n`;

const node = (id: number) => `node {\n name: pve${id}\n nodeid: ${id}\n ring0_addr: 100.64.0.${id}\n }\n`;
const CONF = `totem {\n cluster_name: tailmox\n}\nnodelist {\n${[1, 2, 3].map(node).join("")}}\n`;
const pve2 = { name: "pve2", address: "100.64.0.2" };
const pve3 = { name: "pve3", address: "100.64.0.3" };

function member(pvecmStatus: string) {
  const fake = fakeHost({ "/etc/pve/corosync.conf": CONF }, { "corosync-quorumtool -siH": pvecmStatus });
  return { fake, host: openHost(fake.transport, openGate(noJournal), noJournal) };
}

describe("removing a host from the node list", () => {
  test("on a quorate node is one command", async () => {
    const { fake, host } = member(status("Yes", 2, 3));
    await removeNode(host, pve3);
    expect(fake.changes).toEqual(["run pvecm delnode pve3"]);
  });

  test("on a node with 1 of 2 votes lowers the expected votes first", async () => {
    const { fake, host } = member(status("No", 1, 2));
    await removeNode(host, pve2);
    expect(fake.changes).toEqual(["run pvecm expected 1", "run pvecm delnode pve2"]);
  });

  test("in a larger cluster without quorum is refused: another part of it may be quorate", async () => {
    const { fake, host } = member(status("No", 1, 3));
    await expect(removeNode(host, pve3)).rejects.toMatchObject({ code: "E_DELNODE" });
    await Bun.sleep(0);
    expect(fake.changes).toEqual([]);
  });

  test("leaves a healthy node of the same name alone, and one that is gone already", async () => {
    const { fake, host } = member(status("Yes", 3, 3));
    await expect(removeNode(host, { ...pve3, address: "100.64.0.9" })).rejects.toMatchObject({
      code: "E_DELNODE",
      message: expect.stringContaining("lists a different host as pve3; nothing was removed"),
    });
    await removeNode(host, { ...pve3, name: "pve9" });
    expect(fake.changes).toEqual([]);
  });

  test("is a change, which a dry run does not allow", async () => {
    const fake = fakeHost({}, {});
    const closed = openHost(fake.transport, closedGate, noJournal);
    await expect(removeNode(closed.other(fake.transport), pve3)).rejects.toMatchObject({
      code: "E_INTERNAL",
    });
    await Bun.sleep(0);
    expect(fake.changes).toEqual([]);
  });
});
