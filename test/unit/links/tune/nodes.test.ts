import { describe, expect, test } from "bun:test";
import { totemSettings } from "../../../../src/links/forecast/timers.ts";
import { faults } from "../../../../src/links/tune/nodes.ts";
import { parseCmap } from "../../../../src/pve/corosync/cmap.ts";
import type { CorosyncState } from "../../../../src/pve/corosync/runtime.ts";

const settings = totemSettings.parse({
  token: 10_000,
  token_coefficient: 0,
  token_retransmits_before_loss_const: 30,
  knet_ping_interval: 500,
  knet_ping_timeout: 8_000,
  knet_mtu: 1280,
});

/** As corosync 3.1.9 prints it with these settings, three members. */
const runtime = `runtime.config.totem.consensus (u32) = 12000
runtime.config.totem.interface.0.knet_ping_interval (u32) = 500
runtime.config.totem.interface.0.knet_ping_timeout (u32) = 8000
runtime.config.totem.knet_mtu (u32) = 1280
runtime.config.totem.token (u32) = 10000
runtime.config.totem.token_retransmit (u32) = 331
runtime.members.1.status (str) = joined
runtime.members.2.status (str) = joined
runtime.members.3.status (str) = joined
`;

function member(name: string, given: Partial<CorosyncState> = {}): CorosyncState {
  const well = {
    conf: "new",
    quorate: true,
    runtime: parseCmap(runtime),
    linksDown: [],
    ringsFormed: 3,
    linkDowns: 0,
  };
  return { name, ...well, ...given };
}

const three = (third: Partial<CorosyncState>) => [member("pve1"), member("pve2"), member("pve3", third)];
const found = (third: Partial<CorosyncState>) => faults(three(third), { conf: "new", settings });

describe("the faults of a ring include", () => {
  test("nothing if each node has the file, the timeouts, quorum and all links", () => {
    expect(found({})).toEqual([]);
  });

  test("nothing about a node that is offline on purpose, but still about the others", () => {
    const nodes = [1, 2, 3, 4].map(
      (id) => `node {\n name: pve${id}\n nodeid: ${id}\n ring0_addr: 100.64.0.${id}\n}\n`,
    );
    const conf = `totem {\n cluster_name: farm\n}\nnodelist {\n${nodes.join("")}}\n`;
    const members = three({ linksDown: [2, 4] }).map((one) => ({ ...one, conf }));
    expect(faults(members, { conf, settings })).toEqual(["pve3 has no corosync link to node ID 2"]);
  });

  test("a file that did not arrive", () => {
    expect(found({ conf: "old" })).toEqual(["pve3 has a different corosync.conf"]);
    expect(found({ conf: undefined })).toEqual(["pve3 has a different corosync.conf"]);
  });

  test("a timeout that corosync did not apply", () => {
    const lagging = parseCmap(runtime.replace("ping_timeout (u32) = 8000", "ping_timeout (u32) = 1562"));
    expect(found({ runtime: lagging })).toEqual([
      "pve3: runtime.config.totem.interface.0.knet_ping_timeout is 1562, not 8000",
    ]);
  });

  test("a node that left, a link that is down, and lost quorum", () => {
    const left = parseCmap(
      runtime.replace("members.2.status (str) = joined", "members.2.status (str) = left"),
    );
    expect(found({ runtime: left, linksDown: [2], quorate: false })).toEqual([
      "pve3 has no quorum",
      "pve3 sees 2 of 3 nodes",
      "pve3 has no corosync link to node ID 2",
    ]);
  });

  test("everything on a node that does not respond", () => {
    expect(found({ conf: undefined, quorate: false, runtime: parseCmap("") })).toContain(
      "pve3 has no quorum",
    );
  });
});
