import { expect, test } from "bun:test";
import { closedGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { LIST_REBOOT_REASONS, LIST_UPDATES, PROGRAM } from "../../../src/host/programs.ts";
import { blockingFindings, quorumRisk } from "../../../src/upgrade/health.ts";
import { formatUpdates } from "../../../src/upgrade/plan.ts";
import { readUpdates } from "../../../src/upgrade/updates.ts";
import { type Answers, fakeHost } from "../fake-host.ts";
import { clusterOf, confOf, OFF, votes } from "../health/cluster-of.ts";

/** The gate is closed, because a dry run also looks for updates. */
function updatesOf(simulated: Answers[string], more: Answers = {}) {
  const { transport } = fakeHost(
    {},
    {
      [LIST_UPDATES.join(" ")]: typeof simulated === "string" ? `Offered 9.2.11\n${simulated}` : simulated,
      [LIST_REBOOT_REASONS.join(" ")]: "",
      [PROGRAM]: "",
      "df --output=avail": "50000000000\n",
      ...more,
    },
  );
  return readUpdates(openHost(transport, closedGate, noJournal));
}

const inst = (name: string, from: string, to: string) =>
  `Inst ${name} ${from && `[${from}] `}(${to} Proxmox:stable [amd64]) []\nConf ${name} (${to} Proxmox:stable [amd64])\n`;

test("the plan names what matters, and a kernel means a reboot", async () => {
  const updates = await updatesOf(
    `Remv old-tool [1.0]\n${inst("pve-manager", "9.1.2", "9.2.11")}${inst("libc6:i386", "2.41-1", "2.41-1+deb13u1")}` +
      inst("proxmox-kernel-6.17.2-1-pve-signed", "", "6.17.2-1"),
  );
  expect(formatUpdates(updates)).toBe(
    "4 packages; pve-manager 9.1.2 to 9.2.11; a new kernel; removes old-tool",
  );
  expect(updates.reboots).toBe(true);
});

test("proxmox-kernel-helper is not a kernel, and a pending reboot counts without any package", async () => {
  expect((await updatesOf(inst("proxmox-kernel-helper", "9.0.3", "9.0.4"))).reboots).toBe(false);
  expect((await updatesOf("", { [LIST_REBOOT_REASONS.join(" ")]: "vmlinuz-6.17\n" })).reboots).toBe(true);
});

test("only an older tailmox is replaced, and not where a package brings one", async () => {
  const old = async (version: string, simulated = "") =>
    (await updatesOf(simulated, { [PROGRAM]: `tailmox ${version}\n` })).oldTailmox;
  expect([await old("0.0.1"), await old("99.0.0")]).toEqual(["0.0.1", undefined]);
  expect(await old("0.0.1", inst("tailmox", "0.0.1", "0.3.0"))).toBeUndefined();
});

test("another major version is refused, with what Proxmox's checklist says", async () => {
  const pve8to9 = "= SUMMARY =\n\nTOTAL:    40\n\x1b[33mWARNINGS: 2\n\x1b[0m\x1b[1;31mFAILURES: 1\n";
  await expect(updatesOf(inst("pve-manager", "8.4.21", "9.2.11"), { pve8to9 })).rejects.toMatchObject({
    code: "E_UPGRADE_REFUSED",
    likely: expect.stringMatching(/8.4.21 to 9.2.11.*failures: 1, warnings: 2/),
  });
});

test("an apt that fails or would remove Proxmox is refused", async () => {
  await expect(updatesOf("Remv proxmox-ve [9.0.0]\n")).rejects.toThrow("would remove proxmox-ve");
  await expect(updatesOf({ exitCode: 100, stderr: "E: 401 Unauthorized" })).rejects.toMatchObject({
    likely: "E: 401 Unauthorized",
    fix: expect.stringMatching(/disable the enterprise repositories and enable pve-no-subscription/),
  });
});

test("free space must hold the download, the unpacked packages and a kernel", async () => {
  const sizes =
    "Need to get 1,200 MB of archives.\nAfter this operation, 900 MB of additional disk space will be used.\n";
  const updates = `${sizes}${inst("proxmox-kernel-6.17", "", "6.17.2-1")}`;
  await expect(updatesOf(updates, { "df --output=avail": "2500000000\n" })).rejects.toMatchObject({
    likely: "2.5 GB is free, and the upgrade needs 2.6 GB",
  });
  await expect(updatesOf(updates, { "df --output=avail": "" })).rejects.toThrow("an unknown amount");
  await expect(
    updatesOf({ exitCode: 100, stderr: "E: bad signature" }, { "df --output=avail": "0\n" }),
  ).rejects.toThrow("too little free space in /var");
});

test("an outdated corosync.conf blocks the upgrade, but a flapping link does not", () => {
  const ids = (different: Parameters<typeof clusterOf>[0]) =>
    blockingFindings(clusterOf(different)).map(({ id }) => id);
  expect(ids({ pve2: { conf: confOf(4) } })).toEqual(["old-conf"]);
  expect(ids({ pve2: { lastHour: { linksDown: new Map([[1, 30]]), ringsBroken: 30 } } })).toEqual([]);
});

test("a finding about the node whose update was interrupted does not block its resumption", () => {
  const facts = clusterOf({ pve2: { conf: confOf(4) } });
  expect([blockingFindings(facts, "pve2").length, blockingFindings(facts, "pve3").length]).toEqual([0, 1]);
});

test("a restart that costs the quorum is a risk, and with HA it is refused", () => {
  const two = (usesHa: boolean) =>
    clusterOf({ pve1: { quorum: votes([1, 2]), usesHa }, pve2: { quorum: votes([1, 2]) }, pve3: OFF });
  expect(quorumRisk(clusterOf(), "pve2")).toBeUndefined();
  expect(quorumRisk(two(false), "pve2")?.fix).toContain("--accept-risk no-quorum");
  expect(() => quorumRisk(two(true), "pve2")).toThrow("the other nodes lose quorum");
});
