import { afterAll, beforeAll, expect, test } from "bun:test";
import { askHeadscale } from "../../lab/tailnet/headscale.ts";
import { describeLab } from "../lab-only.ts";
import { allFindingsOn } from "./findings.ts";
import { type LanSite, startLanSite } from "./lan-site.ts";

describeLab("a node that has logged out of Headscale", () => {
  let lab: LanSite;

  beforeAll(async () => {
    lab = await startLanSite("proof-logout-headscale", ["pve1"], { far: false });
    expect((await lab.tailmox("pve1", "up", "--yes", "--create", ...lab.flags)).exitCode).toBe(0);
  });
  afterAll(() => lab.close());

  test("comes back with its address by doctor's advice", async () => {
    const address = await lab.sh("pve1", "tailscale ip -4");
    await lab.sh("pve1", "tailscale logout");
    const fix = (await allFindingsOn(lab, "pve1")).find(({ id }) => id === "tailscale-down")?.fix ?? "";
    const words = (pattern: RegExp) => pattern.exec(fix)?.[1]?.split(" ") ?? [];
    // It is the only device, so its ID is 1.
    await askHeadscale(lab.plan, [...words(/: headscale (nodes expire .*) ID$/), "1"]);
    const up = [...words(/tailmox (up --login-server \S+) /), "--auth-key-file", "/root/tailnet.key"];
    expect((await lab.tailmox("pve1", ...up, "--yes")).exitCode).toBe(0);
    expect(await lab.sh("pve1", "tailscale ip -4")).toBe(address);
  });
});
