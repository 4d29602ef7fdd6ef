import { expect, test } from "bun:test";
import { monitorUnits, readAfterS } from "../../../../src/health/monitor/install.ts";

test("the time before an alert is read from the units as they are written, so that an upgrade keeps it", async () => {
  const common = {
    node: "pve1",
    address: "100.64.0.1",
    webhooks: undefined,
    heartbeat: undefined,
    dnsName: undefined,
  } as const;
  const units = monitorUnits({ ...common, program: ["/usr/bin/tailmox"], afterS: 600 });
  const text = async (path: string) => units.find((unit) => unit.path === path)?.text;
  expect(await readAfterS({ text })).toBe(600);
  expect(await readAfterS({ text: async () => undefined })).toBeUndefined();
});
