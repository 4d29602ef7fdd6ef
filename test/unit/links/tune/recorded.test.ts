import { describe, expect, test } from "bun:test";
import {
  parseSettingsFile,
  type TotemSettings,
  totemSettings,
} from "../../../../src/links/forecast/timers.ts";
import { faults } from "../../../../src/links/tune/nodes.ts";
import { readCorosyncState } from "../../../../src/pve/corosync/runtime.ts";
import { RELEASES, recordedHost } from "../../../recordings/recorded.ts";

describe.each(RELEASES)("a ring of three with %s", (release) => {
  const member = (state: string) => readCorosyncState(recordedHost(`${release}/${state}`));

  test("is one healthy ring with corosync's default timeouts", async () => {
    const found = await member("three-members");
    expect(found).toMatchObject({ name: "pve1", quorate: true, linksDown: [], linkDowns: 0 });
    expect(found.ringsFormed).toBeGreaterThanOrEqual(3);
    const conf = found.conf ?? "";
    const ring = (settings: TotemSettings) => faults([found, found, found], { conf, settings });
    // Without times of their own the pings keep those of the ring before (docs/dev/facts/corosync.md#keys-and-limits).
    const wrong = ring(parseSettingsFile(conf, "corosync.conf"));
    expect(wrong.filter((words) => !words.includes("knet_ping_"))).toEqual([]);
    expect(ring(totemSettings.parse({ token: 10_000 }))[0]).toMatch(
      /^pve1: runtime.config.totem.token is \d{4}, not 10650$/,
    );
  });

  test("is not healthy without quorum, or without corosync", async () => {
    const lost = await member("no-quorum");
    expect(lost).toMatchObject({ quorate: false, linksDown: [10] });
    expect(await member("standalone")).toMatchObject({ conf: undefined, quorate: false, ringsFormed: 0 });
  });
});
