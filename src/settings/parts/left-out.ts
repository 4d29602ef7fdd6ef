/**
 * Records what only this node can know about the data that its guests take from it, so that no report has to walk a
 * directory. It also forgets the owner's choice about data that a guest no longer has, whose name may be given out again.
 */

import { isRecent } from "../../ages.ts";
import { readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import type { Part, PartStep } from "../../parts/part.ts";
import { devicesOf, directoriesOf } from "../../placement/left-out.ts";
import { nextSettings, volumesOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { keyIs, needOf } from "../../pve/traits/config-keys.ts";
import { measureDirectories } from "../../replica-plan/measure.ts";
import { readAdjustments } from "../../state/records/adjustments.ts";
import {
  type HostData,
  LEFT_OUT_STATE,
  type LeftOutRecords,
  NOTHING_LEFT_OUT,
  unlessEmpty,
} from "../../state/records/left-out.ts";
import { AUTO_REPLICATE, BACKUP_COPIES, REPLICATE_DIRECTORIES } from "../../state/settings/keys.ts";

/** Measuring a directory wakes its disk. */
const MEASURED_MS = 7 * 86_400_000;

export const leftOutPart: Part = {
  id: "left-out",
  title: "the record of the data that a failover leaves out",
  settings: [AUTO_REPLICATE, BACKUP_COPIES, REPLICATE_DIRECTORIES],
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
    const devices = await withDisks(here, [...new Set(own.flatMap((guest) => devicesOf(facts, guest)))]);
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
    [...settings.keys()].some(
      (key) => keyIs(key, "onBus") || needOf(key) === "virtiofs" || needOf(key) === "mountEntries",
    )
  );
}

function names(guest: GuestSetup, id: string): boolean {
  return [...guest.settings.values(), ...nextSettings(guest).values()].some((value) => value.includes(id));
}

/** Those of the devices that hold data. The PCI class 01 is that of mass storage controllers. */
async function withDisks(here: Reader, addresses: readonly string[]): Promise<string[]> {
  const disks = addresses.length > 0 ? await readUsbDisks(here) : [];
  const found = addresses.map(async (address) =>
    disks.includes(address) || (await here.text(`/sys/bus/pci/devices/${address}/class`))?.startsWith("0x01")
      ? [address]
      : [],
  );
  return (await Promise.all(found)).flat();
}

const USB_DEVICES = "/sys/bus/usb/devices";

/**
 * Returns the port and the IDs of each. The USB class 08 is that of mass storage. A modem or a printer may have it too, but
 * only beside other interfaces.
 */
async function readUsbDisks(here: Reader): Promise<string[]> {
  const read = async (entry: string, file: string) =>
    (await here.text(`${USB_DEVICES}/${entry}/${file}`))?.trim();
  const interfaces = (await here.list(USB_DEVICES)).filter((entry) => entry.includes(":"));
  const found = [...Map.groupBy(interfaces, (entry) => entry.replace(/:.*/, ""))].map(async ([port, own]) => {
    const classes = await Promise.all(own.map((entry) => read(entry, "bInterfaceClass")));
    if (classes.some((one) => one !== "08")) return [];
    return [port, `${await read(port, "idVendor")}:${await read(port, "idProduct")}`];
  });
  return (await Promise.all(found)).flat();
}
