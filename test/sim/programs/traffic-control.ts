import type { Program } from "../world.ts";

/* No link is shaped, so an initial sync needs a rate limit. */

export const programs: Record<string, Program> = {
  tc: ({ args }) => (args.includes("show") ? "[]" : undefined),
};
