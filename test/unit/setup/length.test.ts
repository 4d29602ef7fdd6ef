/** How much `tailmox setup` prints on the second host, and what it must never leave out. */

import { expect, spyOn, test } from "bun:test";
import * as notify from "../../../src/monitor/notify.ts";
import { DEFAULT_STORAGES, type Home, loadHome, readHome } from "../../sim/homes.ts";
import { simulate } from "../../sim/simulator.ts";
import { afterSetup } from "./home-story.ts";
import { acceptWebhooks, giveName, newOwner, prepareSetup, typeSetup, WEBHOOK } from "./typed.ts";

const LAYOUT = { nodes: 0, standalone: 2, storage: "thin", sites: [["pve1"], ["pve2"]] } as const;

const HOME: Home = {
  storages: `${DEFAULT_STORAGES}dir: data\n\tpath /mnt/data\n\tcontent images\n\n`,
  sizes: { data: [4000] },
  guests: {
    100: "name: web\nonboot: 1\nbios: ovmf\nefidisk0: data:100/vm-100-disk-1.raw,size=528K\nscsi0: local-lvm:vm-100-disk-0,size=1G\n",
    102: "hostname: media\nonboot: 1\nrootfs: local-lvm:vm-102-disk-0,size=1G\nmp0: /srv/media,mp=/media\n",
  },
};

/** Both hosts have the same name and a guest 100. The home also has a firmware disk to move, and a bind mount. */
function joinLivedInHome(flags: Record<string, unknown> = {}) {
  return simulate(LAYOUT, async (sim) => {
    using _mail = spyOn(notify, "mailToRoot").mockReturnValue({ name: "mail", send: async () => undefined });
    const [one, other] = [sim.node("pve1"), sim.node("pve2")];
    prepareSetup(sim, { showsLans: true });
    await loadHome(sim, HOME);
    await sim.addGuest("101", { kind: "ct", address: "192.168.1.51" });
    await sim.addGuest("100", { on: "pve2" });
    await typeSetup(sim, one, newOwner(sim).guide, {});
    giveName(other, "pve1");
    using _webhooks = acceptWebhooks();
    const { asked, guide } = newOwner(sim, WEBHOOK);
    const seen = await typeSetup(sim, other, guide, { join: "pve1", ...flags });
    return { ...seen, asked, text: seen.screen.replace(/\s+/g, " ") };
  });
}

const DETAILS = ["use BBR for TCP", "Votes afterwards", "of history", "tailmox-no-points"];

test("the second host of a lived-in home prints about 150 lines, with every danger and each of them once", async () => {
  const { screen, text, log, asked, outcome } = await joinLivedInHome();
  const lines = screen.trimEnd().split("\n");

  expect([outcome, text.includes("finishes by itself")]).toEqual(["incomplete", true]);
  expect(lines.length).toBeLessThanOrEqual(160);
  // On a terminal, each question leaves about three more lines.
  expect(asked.length).toBeLessThanOrEqual(9);
  const plan = lines.slice(lines.indexOf("Plan for the cluster"));
  expect(plan.indexOf("")).toBeLessThanOrEqual(42);
  expect(lines.filter((line) => line.length > 80)).toEqual([]);
  expect(screen).toMatch(/^Plan for pve2\n!! Guest 100 is shut down/m);
  for (const once of [
    "is shut down, and starts again",
    "its guests run at both sites",
    "it runs at both sites",
    "pve2 is read-only",
    "replaces four of Proxmox's functions",
    "A full thin pool stops its guests",
    "each sync briefly freezes",
    "are not a backup",
    "is advertised on the tailnet",
    "all network checks passed",
    "scheduled-tests done",
    "test-failover waiting",
  ])
    expect([once, text.split(once).length - 1]).toEqual([once, 1]);
  expect(text).not.toMatch(/\d of \d+ (?:settings|nodes):/);
  for (const detail of DETAILS)
    expect([detail, text.includes(detail), log.includes(detail)]).toEqual([detail, false, true]);
});

test("--verbose shows every step and detail", async () => {
  const { text } = await joinLivedInHome({ verbose: true });
  for (const detail of [...DETAILS, "join through pve1: joined", "settings: stored"])
    expect(text).toContain(detail);
});

test("the guests that need a backup are in the same plan, and a warning names them together", () =>
  afterSetup(readHome("media-on-a-second-disk"), async ({ screen, asked }) => {
    const [, plan = "", ...later] = screen.split(/^Plan(?: for the cluster| \(.*)?$/m);
    expect(later).toEqual([]);
    expect(asked.slice(-2)).toEqual(["Setup: Continue?", expect.stringContaining("Make the first backup")]);
    for (const words of ["backs up", "No points are taken of any of", "!! The backup of"])
      expect(plan.replace(/\s+/g, " ")).toContain(`${words} guests 105, 106, 107`);
  }));

test("the plan offers a mount point for the backups only if it fits beside the planned replicas", () =>
  afterSetup(readHome("nas-in-a-guest"), async ({ screen }) => {
    expect(screen).toContain("!! The backup of guests 105, 106, 108 lacks mp0.");
    expect(screen).not.toContain("goes beyond");
  }));
