/** `tailmox setup` on hosts that have never been updated. */

import { expect, test } from "bun:test";
import { BACKUPS } from "../../../src/host/host.ts";
import { TRIAL_STATE } from "../../../src/state/records/upgrade.ts";
import { thinObstacles } from "../../../src/storage-tools/lvm/support.ts";
import { asInstalled, enabledComponents, giveSources } from "../../sim/programs/repositories.ts";
import { kernelOf, NEXT_PIN, offerKernel, PENDING, PIN } from "../../sim/programs/upgrade.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import type { SimNode } from "../../sim/world.ts";
import { newOwner, prepareSetup, typeSetup } from "./typed.ts";

const LAYOUT = { nodes: 0, standalone: 2, storage: "thin", sites: [["pve1"], ["pve2"]] } as const;
const FIXED = "7.0.14-1-pve";
const CHANGES = /pvesh (?:create|set)|dist-upgrade|systemctl reboot/;
const REBOOT = /systemd-run .*systemctl reboot/;

/** The repository has `offered`. The host boots the newest kernel that is installed, unless another is pinned. */
function neverUpdated(sim: Simulator, name = "pve1", offered = FIXED): SimNode {
  const node = sim.node(name);
  prepareSetup(sim);
  offerKernel(node);
  giveSources(node, { subscription: "notfound", all: asInstalled("sources") });
  const since = node.bootedMs;
  sim.interceptors.push((line) => {
    if (!line.startsWith(`${name}: `)) return undefined;
    if (node.read(PENDING) === undefined) node.write(`/boot/vmlinuz-${offered}`, "");
    if (!line.endsWith("uname -r")) return undefined;
    const isNewest = node.bootedMs !== since && node.read(PIN) === undefined;
    return { stdout: `${isNewest ? offered : kernelOf(node)}\n` };
  });
  return node;
}

async function type(sim: Simulator, node: SimNode, choice?: string, flags = {}) {
  const { asked, guide } = newOwner(sim);
  const pick: typeof guide.pick = async (question, labels) => {
    const first = await guide.pick(question, labels);
    return labels.find(([key]) => key === choice)?.[0] ?? first;
  };
  const { screen, outcome } = await typeSetup(sim, node, { ...guide, pick }, flags);
  return { asked, outcome, text: screen.replace(/\s+/g, " ") };
}

test.each(["list", "sources"] as const)(
  "with .%s files, Enter switches the repositories and updates, and setup continues after the owner's reboot",
  (format) =>
    simulate(LAYOUT, async (sim) => {
      const node = neverUpdated(sim);
      giveSources(node, { subscription: "notfound", all: asInstalled(format) });
      await sim.addGuest("100");

      const first = await type(sim, node);

      expect(first).toMatchObject({ outcome: "needs a reboot", asked: [expect.stringContaining("kernel")] });
      expect(first.text).toContain(`enterprise repositories in ceph.${format} and pve-enterprise.${format}`);
      expect(first.text).toContain("The reboot shuts down guest 100.");
      expect(enabledComponents(node)).toEqual(["main", "pve-no-subscription"]);
      expect([sim.logged(REBOOT), node.read(PIN)]).toEqual([[], undefined]);

      sim.log.length = 0;
      expect((await type(sim, node)).outcome).toBe("needs a reboot");
      expect(sim.logged(CHANGES)).toEqual([]);

      node.sync();
      node.crash();
      node.boot();
      await sim.wait(120_000);
      const second = await type(sim, node);
      expect(second.outcome).toBe("needs another node");
      expect(second.text).not.toContain("kernel");
    }),
);

test("a reboot by setup tries the kernel once, and the next run makes it the default", () =>
  simulate(LAYOUT, async (sim) => {
    const node = neverUpdated(sim);
    const old = kernelOf(node);
    expect((await type(sim, node, "now")).outcome).toBe("rebooting");
    expect([node.read(PIN), node.read(NEXT_PIN)]).toEqual([old, FIXED]);
    await sim.wait(300_000);

    expect((await type(sim, node)).outcome).toBe("needs another node");
    expect([node.read(PIN), node.read(TRIAL_STATE.path)]).toEqual([undefined, undefined]);
  }));

test("a kernel that did not survive its trial is not tried again", () =>
  simulate(LAYOUT, async (sim) => {
    const node = neverUpdated(sim);
    await type(sim, node, "now");
    await sim.wait(300_000);
    node.crash();
    node.boot();
    await sim.wait(120_000);

    const { text, outcome } = await type(sim, node, "now");
    expect(text).toContain(`not the new ${FIXED}`);
    expect([outcome, sim.logged(REBOOT).length]).toEqual(["needs another node", 1]);
  }));

test.each([
  ["the owner declines", "never", {}, "needs another node"],
  ["--yes is given", "now", { yes: true, create: true }, "needs another node"],
  ["it is a dry run", "now", { dryRun: true, create: true }, "dry run"],
])("nothing is updated or rebooted if %s", (_, choice, flags, expected) =>
  simulate(LAYOUT, async (sim) => {
    const node = neverUpdated(sim);
    if ("yes" in flags) await type(sim, node, "never");
    const { text, outcome } = await type(sim, node, choice, flags);
    expect([outcome, sim.logged(CHANGES)]).toEqual([expected, []]);
    expect(text).toMatch(/cannot be replicated yet.*no-subscription/i);
  }),
);

test("a host with a subscription keeps its repositories, and one with an expired key is told what to do", () =>
  simulate(LAYOUT, async (sim) => {
    const node = neverUpdated(sim);
    giveSources(node, { subscription: "expired", all: asInstalled("sources") });
    expect(await type(sim, node).catch((error: unknown) => error)).toMatchObject({
      fix: expect.stringMatching(/pve-no-subscription.*run tailmox setup again/),
    });
    giveSources(node, { subscription: "active", all: asInstalled("sources") });
    expect((await type(sim, node)).outcome).toBe("needs a reboot");
    expect(enabledComponents(node)).toEqual(["main", "enterprise", "pve-enterprise"]);
  }));

test("a mirror counts as a repository, so that only the one that refuses is disabled", () =>
  simulate(LAYOUT, async (sim) => {
    const node = neverUpdated(sim);
    const mirror = { path: "/etc/apt/sources.list", uri: "file:/mirror", component: "pve-no-subscription" };
    const all = [...asInstalled("list"), { ...mirror, isEnabled: true }];
    giveSources(node, { subscription: "notfound", all });
    await type(sim, node);
    expect(enabledComponents(node)).toEqual(["main", "pve-no-subscription"]);
  }));

test("an entry that the owner adds while reading the plan stays enabled, and the earlier files are kept", () =>
  simulate(LAYOUT, async (sim) => {
    const node = neverUpdated(sim);
    const path = "/etc/apt/sources.list.d/ceph.sources";
    node.write(path, "# a comment of the owner\n");
    const own = { path, uri: "https://example.org/debian", component: "own", isEnabled: true };
    const { guide } = newOwner(sim);
    const pick: typeof guide.pick = (question, labels) => {
      giveSources(node, { subscription: "notfound", all: [own, ...asInstalled("sources")] });
      return guide.pick(question, labels);
    };
    await typeSetup(sim, node, { ...guide, pick }, {});
    expect(enabledComponents(node)).toEqual(["own", "main", "pve-no-subscription"]);
    const [backup] = await sim.run("pve1", ({ here }) => here.list(BACKUPS));
    expect(node.read(`${BACKUPS}/${backup}/ceph.sources`)).toBe("# a comment of the owner\n");
  }));

test("a file of repositories that Proxmox cannot read is named, but one that apt ignores is no obstacle", () =>
  simulate(LAYOUT, async (sim) => {
    const node = neverUpdated(sim);
    const sources = { subscription: "notfound", all: asInstalled("sources") };
    giveSources(node, { ...sources, unreadable: ["/etc/apt/sources.list.d/pve-enterprise.sources"] });
    expect((await type(sim, node)).text).toContain(
      "cannot read /etc/apt/sources.list.d/pve-enterprise.sources",
    );
    expect(sim.logged(/repositories --(?:path|handle)|dist-upgrade/)).toEqual([]);
    giveSources(node, { ...sources, unreadable: ["/etc/apt/sources.list.d/notes.txt"] });
    expect((await type(sim, node)).outcome).toBe("needs a reboot");
  }));

test("there is no reboot into a kernel without the fix", () =>
  simulate(LAYOUT, async (sim) => {
    const { text, outcome } = await type(sim, neverUpdated(sim, "pve1", "7.0.2-6-pve"), "now");
    expect(text).toContain("brought no kernel with the fix");
    expect([outcome, sim.logged(REBOOT)]).toEqual(["needs another node", []]);
  }));

test("there is no reboot that would apply pending changes to the network", () =>
  simulate(LAYOUT, async (sim) => {
    const node = neverUpdated(sim);
    node.write("/etc/network/interfaces.new", "auto vmbr9\n");
    expect(await type(sim, node, "now").catch((error: unknown) => error)).toMatchObject({
      fix: expect.stringContaining("run tailmox setup again"),
    });
    expect([sim.logged(REBOOT), node.read(PIN)]).toEqual([[], undefined]);
  }));

test("the plan of a join says that the first host needs its update, and setup there still offers it", () =>
  simulate(LAYOUT, async (sim) => {
    const node = neverUpdated(sim);
    await type(sim, node, "never");
    const { guide } = newOwner(sim);
    let plan = "";
    // The owner follows the advice in the plan.
    const goOn = async () => !plan.includes("Update pve1 before this join");
    const joining = typeSetup(sim, sim.node("pve2"), { ...guide, goOn }, { join: "pve1" }, (text) => {
      plan += text;
    });
    expect(await joining.catch((error: unknown) => error)).toMatchObject({ code: "E_NOT_AGREED" });
    expect((await type(sim, node)).outcome).toBe("needs a reboot");
  }));

test("the refusal to replicate names the repository", () =>
  simulate(LAYOUT, async (sim) => {
    neverUpdated(sim);
    const [obstacle] = await sim.run("pve1", ({ here }) => thinObstacles(here));
    expect(obstacle?.fix).toMatch(/apt install proxmox-kernel-7\.0.*Without a subscription.*No-Subscription/);
  }));
