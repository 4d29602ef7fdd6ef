import { ensureMock } from "../pve/build.ts";
import { mockFiles } from "../pve/install.ts";
import type { ImageFile, Release } from "./recipe.ts";

/** What the Proxmox mock puts over a Debian root. */
export async function mockLayer(release: Release): Promise<readonly ImageFile[]> {
  return await mockFiles(release, await ensureMock());
}
