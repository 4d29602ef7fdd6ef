import { cutRole, heal, setLink } from "../lab/fabric/relay-control.ts";
import { WIRE_SHARE } from "../src/links/bandwidth/stream.ts";
import type { Fixture } from "../test/scenarios/fixture.ts";
import {
  BOTH,
  copy,
  expectReplicated,
  makeVm,
  sentBytes,
  twoSites,
  untilQueue,
  untilQuorate,
  untilSent,
} from "../test/scenarios/replicas.ts";
import { done, note, PROXMOX_TCP, writeMs } from "./bandwidth.ts";

const LINE = { rateMbit: 30, rttMs: 100, loss: 0.0005, queueBytes: 1_000_000 };
const MIB = 192;
const CUTS = 3;

/** A first copy over a far, thin line, beside Proxmox's own. Some 10 min; TAILMOX_LAB_ROOTFS gives it the real `pvesr`. */
export async function benchCopy(): Promise<void> {
  const lab = await twoSites("bench-copy");
  const show = (what: string, figure: string) => console.log(`${what.padEnd(44)}${figure}`);
  try {
    for (const id of [300, 301, 302, 303]) await makeVm(lab, id, MIB);
    for (const host of BOTH) await lab.sh(host, PROXMOX_TCP);
    await setLink(lab.plan, "pve1", "pve2", LINE);
    const idleMs = await writeMs(lab, 15);
    show("pvesr, as Proxmox comes", await proxmoxRun(lab, 300, idleMs));
    for (const host of BOTH) await note(lab, host, { up: LINE.rateMbit, down: LINE.rateMbit });
    await done(lab, "pve1", ["bandwidth", "apply"]);
    show("pvesr, after tailmox bandwidth apply", await proxmoxRun(lab, 301, idleMs));

    const before = await sentBytes(lab);
    await copy(lab, "302 pve2 --schedule 3:07");
    await untilSent(lab, 5e6);
    const [cpu, bytes] = await Promise.all([cpuSeconds(lab), arrived(lab)]);
    show("tailmox replicate", await underLoad(lab, idleMs));
    const perGb = (((await cpuSeconds(lab)) - cpu) / ((await arrived(lab)) - bytes)) * 1e9;
    show("processor time of the service, with its ssh", `${perGb.toFixed(0)} s per GB`);
    await expectReplicated(lab, "vm-302-disk-0");
    const whole = await sentBytes(lab);

    await copy(lab, "303 pve2 --schedule 3:07");
    for (let cut = 0; cut < CUTS; cut++) await cutLine(lab);
    await untilQuorate(lab);
    await expectReplicated(lab, "vm-303-disk-0");
    const twice = (await sentBytes(lab)) - whole - (whole - before);
    show("sent twice", `${(twice / CUTS / 1e6).toFixed(1)} MB per cut`);
  } finally {
    await lab.close();
  }
}

/** Its first half minute. */
async function proxmoxRun(lab: Fixture, id: number, idleMs: number): Promise<string> {
  await lab.sh("pve1", `systemctl stop pvescheduler; pvesr create-local-job ${id}-0 pve2`);
  await lab.sh("pve1", `systemd-run --collect --unit first-run pvesr run --id ${id}-0`);
  await untilSent(lab, 5e6);
  const figures = await underLoad(lab, idleMs);
  await lab.sh("pve1", `systemctl stop first-run; pvesr delete ${id}-0 --force 1`);
  return figures;
}

async function underLoad(lab: Fixture, idleMs: number): Promise<string> {
  const [bytes, fromMs] = [await arrived(lab), performance.now()];
  const busyMs = await writeMs(lab, 30);
  const mbit = (((await arrived(lab)) - bytes) * 8) / (performance.now() - fromMs) / 1000;
  const percent = (rate: number) => `${((100 * rate) / LINE.rateMbit).toFixed(0)} %`;
  return (
    `${mbit.toFixed(1)} Mbit/s: ${percent(mbit)} of the line, ${percent(mbit * WIRE_SHARE)} with headers; ` +
    `a change in /etc/pve takes ${(busyMs / idleMs).toFixed(2)} times as long as idle`
  );
}

/** Until ssh has given up. */
async function cutLine(lab: Fixture): Promise<void> {
  await untilSent(lab, 25e6);
  await cutRole(lab.plan, "pve2");
  await untilQueue(lab, ([first]) => first?.trouble);
  await heal(lab.plan);
  await setLink(lab.plan, "pve1", "pve2", LINE);
}

/** What pve2 has acknowledged on the busiest connection to it. */
async function arrived({ sh }: Fixture): Promise<number> {
  const sockets = await sh("pve1", "ss -Htni state established dst 100.64.0.0/10");
  return Math.max(...[...sockets.matchAll(/bytes_acked:(\d+)/g)].map(([, bytes]) => Number(bytes)));
}

async function cpuSeconds({ sh }: Fixture): Promise<number> {
  return Number(await sh("pve1", "systemctl show --value -p CPUUsageNSec tailmox-copy")) / 1e9;
}
