/**
 * Records what only this node can know about the data that its guests take from it, so that no report has to walk a
 * directory. It also forgets the owner's choice about data that a guest no longer has, whose name may be given out again.
 */

import { isRecent } from "../../ages.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { type ClusterFacts, readClusterFacts } from "../../model/guests/cluster-facts.ts";
import type { Part, PartStep } from "../../model/parts/part.ts";
import { directoriesOf, pciAddressOf, usbAddressOf } from "../../model/placement/left-out.ts";
import { measureDirectories } from "../../model/protection-plan/measure.ts";
import { readAdjustments } from "../../model/records/adjustments.ts";
import {
  type HostData,
  LEFT_OUT_STATE,
  type LeftOutRecords,
  NOTHING_LEFT_OUT,
  unlessEmpty,
} from "../../model/records/left-out.ts";
import { AUTO_REPLICATE, BACKUP_COPIES } from "../../model/settings/keys.ts";
import { nextSettings, volumesOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { needOf } from "../../pve/traits/config-keys.ts";

/** Measuring a directory wakes its disk. */
const MEASURED_MS = 7 * 86_400_000;

export const leftOutPart: Part = {
  id: "left-out",
  title: "the record of the data that a failover leaves out",
  settings: [AUTO_REPLICATE, BACKUP_COPIES],
  async plan({ cluster, node }) {
    const { here } = cluster;
    const state = cluster.state(LEFT_OUT_STATE);
    const [stored = NOTHING_LEFT_OUT, { homes, members }, own] = await Promise.all([
      state.read(),
      cluster.config(),
      cluster.guests.list(node),
    ]);
    if (stored === NOTHING_LEFT_OUT && (members.size < 2 || !own.some(takesFromNode))) return { steps: [] };
    const facts = await readClusterFacts(here);
    const directories = [...new Set(own.flatMap((guest) => directoriesOf(facts, guest)))];
    const devices = (
      await Promise.all([diskControllers(here, facts, own), usbDisks(here, facts, own)])
    ).flat();
    const entryOf = (id: string) => stored.hostData.find((one) => one.node === node && one.id === id);
    const due = directories.filter((path) => !isRecent(entryOf(path)?.atMs ?? 0, clock.now(), MEASURED_MS));
    // A failover takes what is left out off the configuration until the failback, and so does a restore for a moment.
    const away = stored.choices.length > 0 ? (await readAdjustments(here)).map(({ guest }) => guest) : [];
    const settled = own.filter(({ id, settings }) => !away.includes(id) && !settings.has("lock"));
    const updated = ({ choices, hostData }: LeftOutRecords, sizes?: ReadonlyMap<string, string>) => ({
      choices: choices.flatMap((choice) => {
        const guest = settled.find(({ id }) => id === choice.guest);
        const ids = choice.ids.filter((id) => !guest || names(guest, id));
        return homes.has(choice.guest) && ids.length > 0 ? { ...choice, ids } : [];
      }),
      hostData: [
        ...hostData.filter((one) => one.node !== node && members.has(one.node)),
        ...[...directories, ...devices].map((id): HostData => {
          const size = sizes?.get(id);
          return (!due.includes(id) && entryOf(id)) || { node, id, ...(size && { size }), atMs: clock.now() };
        }),
      ].sort((a, b) => a.node.localeCompare(b.node)),
    });
    const title = `record what the guests of ${node} keep on that node`;
    const step: PartStep = {
      title,
      async do() {
        const sizes = await measureDirectories(here, due);
        await state.update({ what: title, undo: "nothing" }, (now = NOTHING_LEFT_OUT) =>
          unlessEmpty(updated(now, sizes)),
        );
      },
    };
    return { steps: Bun.deepEquals(updated(stored), stored) ? [] : [step], isBookkeeping: true };
  },
};

function takesFromNode(guest: GuestSetup): boolean {
  const settings = nextSettings(guest);
  return (
    volumesOf({ settings }).some(({ volid }) => volid.startsWith("/")) ||
    [...settings.keys()]
      .map(needOf)
      .some((need) => need === "pci" || need === "usb" || need === "virtiofs" || need === "mountEntries")
  );
}

function names(guest: GuestSetup, id: string): boolean {
  return [...guest.settings.values(), ...nextSettings(guest).values()].some((value) => value.includes(id));
}

/** The PCI class 01 is that of mass storage controllers. */
async function diskControllers(here: Reader, facts: ClusterFacts, guests: readonly GuestSetup[]) {
  const found = addressesIn(guests, "pci", (guest, value) => pciAddressOf(facts, guest, value)).map(
    async (address) =>
      (await here.text(`/sys/bus/pci/devices/${address}/class`))?.startsWith("0x01") ? [address] : [],
  );
  return (await Promise.all(found)).flat();
}

const USB_DEVICES = "/sys/bus/usb/devices";

/** The USB class 08 is that of mass storage. A modem or a printer may have it too, but only beside other interfaces. */
async function usbDisks(here: Reader, facts: ClusterFacts, guests: readonly GuestSetup[]) {
  const addresses = addressesIn(guests, "usb", (guest, value) => usbAddressOf(facts, guest, value));
  const entries = addresses.length > 0 ? await here.list(USB_DEVICES) : [];
  const read = async (entry: string, file: string) =>
    (await here.text(`${USB_DEVICES}/${entry}/${file}`))?.trim();
  const interfaces = Map.groupBy(
    entries.filter((entry) => entry.includes(":")),
    (entry) => entry.replace(/:.*/, ""),
  );
  const found = [...interfaces].map(async ([port, own]) => {
    const classes = await Promise.all(own.map((entry) => read(entry, "bInterfaceClass")));
    if (classes.some((one) => one !== "08")) return [];
    return [port, `${await read(port, "idVendor")}:${await read(port, "idProduct")}`];
  });
  const disks = (await Promise.all(found)).flat();
  return addresses.filter((address) => disks.includes(address));
}

function addressesIn(
  guests: readonly GuestSetup[],
  need: "pci" | "usb",
  addressOf: (guest: GuestSetup, value: string) => string | undefined,
): string[] {
  const all = guests.flatMap((guest) =>
    [...nextSettings(guest)].flatMap(
      ([key, value]) => (needOf(key) === need && addressOf(guest, value)) || [],
    ),
  );
  return [...new Set(all)];
}
