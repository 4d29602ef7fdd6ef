import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

const SNIPPETS_FILE = "/etc/pve/tailmox-snippets.json";

const snippetCopy = z.object({
  /** The node that has the copy. */
  node: nodeName,
  path: line,
  /** The node from which it was copied. */
  from: nodeName,
  /** The SHA-256 of what tailmox wrote. The previous one is listed too, because the record is written before the file. */
  digests: z.array(z.string().regex(/^[0-9a-f]{64}$/)),
});
type SnippetCopy = z.output<typeof snippetCopy>;

export const SNIPPETS_STATE: StateFile<{ copies: SnippetCopy[] }> = {
  path: SNIPPETS_FILE,
  schema: z.object({ copies: z.array(snippetCopy) }),
  records: "which hookscripts and snippets are copies that tailmox may update",
  fix: `run rm ${SNIPPETS_FILE}. The existing copies stay, but tailmox no longer updates them until you delete them`,
};
