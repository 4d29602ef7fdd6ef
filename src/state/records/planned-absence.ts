import { z } from "zod";
import { STATE_VERSION, type StateFile, usableState } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";

export const PLANNED_ABSENCE_FILE = "/etc/pve/tailmox-spare-hosts";

const awayNode = z.object({
  /** A node is identified by this address and not by its name, so that a reinstalled host does not inherit the mark. */
  link0: z.string(),
  name: z.string(),
  /** It was seen to have the script that fetches the newest corosync.conf at boot. */
  catchesUp: z.boolean(),
  /** What a later release has added to the line. */
  rest: z.string().optional(),
});
type AwayNode = z.output<typeof awayNode>;

const CATCHES_UP = "catches-up";

/** The file has one line "ADDRESS NAME [catches-up]" for each node. */
export const PLANNED_ABSENCE_STATE: StateFile<{ nodes: AwayNode[] }> = {
  path: PLANNED_ABSENCE_FILE,
  schema: z.object({ nodes: z.array(awayNode) }),
  records: "which nodes are marked as away",
  fix: `rm ${PLANNED_ABSENCE_FILE}, and mark the nodes again with tailmox away`,
  text: {
    parse: (text) => ({
      schemaVersion: Number(unix(/^# schemaVersion (\d+)$/m).exec(text)?.[1] ?? STATE_VERSION),
      nodes: text.split("\n").flatMap((line) => {
        const [link0, name = "", ...words] = line.trim().split(unix(/\s+/));
        const rest = words.filter((word) => word !== CATCHES_UP).join(" ") || undefined;
        return link0 && link0 !== "#" ? { link0, name, catchesUp: words[0] === CATCHES_UP, rest } : [];
      }),
    }),
    format: ({ nodes }) =>
      `# schemaVersion ${STATE_VERSION}\n${nodes
        .map(({ link0, name, catchesUp, rest }) => [link0, name, catchesUp && CATCHES_UP, rest])
        .map((words) => `${words.filter(Boolean).join(" ")}\n`)
        .join("")}`,
  },
};

/** The marks in a newer release's file count as absent. That is the safe side, because every node is then expected. */
export function parsePlannedAbsence(text: string): AwayNode[] {
  return usableState(PLANNED_ABSENCE_STATE, text)?.nodes ?? [];
}
