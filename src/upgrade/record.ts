import { z } from "zod";
import { UserError } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { parseJson } from "../host/json.ts";
import { must, replacePveFile } from "../proxmox/config-files.ts";
import { nodeName } from "../proxmox/place.ts";
import { syncDisk } from "../steps/publish-address.ts";

/** In /etc/pve, so that any member can go on, also after the one that began was rebooted. */
const RECORD = "/etc/pve/tailmox-upgrade.json";

const guests = z.array(z.string().regex(/^\d+$/));

const recordJson = z.object({
  node: nodeName,
  /** Guests that are to be on other members during its reboot, and to come home afterwards. */
  moving: guests,
  /** It was agreed to that the others have no quorum without it. */
  mayCostQuorum: z.boolean(),
  /** Once its packages are installed, and it is told to reboot: the boot that ends, and the guests that ran in it. */
  reboot: z.object({ bootId: z.string(), running: guests }).optional(),
});

/** The one member that is being updated. */
export type Turn = z.output<typeof recordJson>;

export async function readTurn(reader: Pick<Reader, "text">): Promise<Turn | undefined> {
  return recordJson.safeParse(parseJson((await reader.text(RECORD)) ?? "")).data;
}

/**
 * Notes how far a member's turn has come; undefined ends it. A second run goes on with a turn that it finds, and the first
 * may be at the next member by now: that one's guests must not be forgotten. Throws E_UPGRADE, E_PVE_WRITE.
 */
export async function advanceTurn(host: Host, node: string, turn: Turn | undefined): Promise<void> {
  const open = await readTurn(host);
  if (open && open.node !== node) throw anotherRun(open);
  await noteTurn(host, turn);
}

export function anotherRun({ node }: Turn): UserError {
  return new UserError("E_UPGRADE", `another run is updating ${node}`, {
    likely: "tailmox upgrade was started twice",
    fix: "let that one finish",
  });
}

/** Throws E_PVE_WRITE. */
export function noteTurn(host: Host, turn: Turn | undefined): Promise<void> {
  return host.change({ what: `write ${RECORD}`, undo: `rm ${RECORD}` }, async (writer) => {
    if (turn) await replacePveFile(writer, RECORD, `${JSON.stringify(turn, null, 2)}\n`);
    else await must(writer, ["rm", "-f", "--", RECORD]);
    await syncDisk(writer);
  });
}
