import { expect } from "bun:test";
import type { Fixture } from "./fixture.ts";

/** Stops and starts services that are running. One that systemd has to kill ends with the result "timeout". */
export async function expectPromptStops(lab: Fixture, node: string, units: readonly string[]): Promise<void> {
  for (const unit of units) {
    await lab.sh(node, `systemctl is-active ${unit} && timeout 20 systemctl stop ${unit}`);
    expect(await lab.sh(node, `systemctl show -P Result ${unit}`)).toBe("success\n");
    await lab.sh(node, `systemctl start ${units.join(" ")}`);
  }
}
