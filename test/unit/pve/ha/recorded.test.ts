import { describe, expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { withHaDisarmed } from "../../../../src/pve/ha/disarm.ts";
import { parseHaStatus } from "../../../../src/pve/ha/status.ts";
import { RELEASES, recorded, recordedHost } from "../../../recordings/recorded.ts";
import { fakeHost } from "../../fake-host.ts";

/** What is said to HA around a change, on a host whose HA answers as it was recorded. */
async function toldIn(state: string): Promise<string[]> {
  const resources = (await recordedHost(state).text("/etc/pve/ha/resources.cfg")) ?? "";
  const said = (words: string) => recorded(state, words).stdout;
  const told: string[] = [];
  const { transport } = fakeHost(
    { "/etc/pve/ha/resources.cfg": resources },
    { "ha-manager status": said("ha-manager status") },
    (line, held, answers) => {
      const [, command] = /^ha-manager crm-command (.*)/.exec(line) ?? [];
      if (command !== undefined) {
        told.push(command);
        const disarmed = state.replace(/[^/]*$/, "disarmed");
        const variant = command === "arm-ha" ? " ~armed-again" : "";
        answers["ha-manager status"] = recorded(disarmed, `ha-manager status${variant}`).stdout;
      }
      if (line.startsWith("rm -f -- ")) held.delete(line.slice("rm -f -- ".length));
      return undefined;
    },
  );
  const host = openHost(transport, openGate(noJournal), noJournal);
  await withHaDisarmed(
    host,
    () => undefined,
    async () => void told.push("the change"),
  );
  return told;
}

describe.each(RELEASES)("HA of %s", (release) => {
  test("is left alone where it has nothing to do", async () => {
    expect(await toldIn(`${release}/three-members`)).toEqual(["the change"]);
  });

  test("reports its master, the nodes with a watchdog, and a lack of quorum", async () => {
    const status = (state: string) =>
      parseHaStatus(recorded(`${release}/${state}`, "ha-manager status").stdout);
    const inUse = status("in-use");
    expect(inUse).toMatchObject({ quorate: true, fencing: release === "pve8" ? undefined : "armed" });
    expect(inUse?.nodes.some(({ node, isGuarded }) => isGuarded && node === inUse.services[0]?.node)).toBe(
      true,
    );
    expect(inUse?.master).toMatch(/^pve\d$/);
    expect(inUse?.services).toMatchObject([{ sid: "vm:106", state: "stopped" }]);
    expect(status("three-members")).toMatchObject({ quorate: true, master: undefined, services: [] });
    expect(status("no-quorum")?.quorate).toBe(false);
    // It failed: that is no HA without services.
    expect(status("not-mounted")).toBeUndefined();
  });

  test("is disarmed for a change where Proxmox can do that", async () => {
    const told = release === "pve8" ? ["the change"] : ["disarm-ha freeze", "the change", "arm-ha"];
    expect(await toldIn(`${release}/in-use`)).toEqual(told);
  });
});
