export interface AuthKeyOptions {
  /** Default ["tag:tailmox"]; an empty list makes a key of the tailnet's one user. */
  readonly tags?: readonly string[];
  /** Default true. */
  readonly reusable?: boolean;
  readonly ephemeral?: boolean;
  /** true: its time is over when you get it. */
  readonly expired?: boolean;
}

/** A device of the tailnet, as its control server knows it. */
export interface TailnetNode {
  readonly id: string;
  /** The first label of its name in the tailnet: "pve1", or "pve1-1" when another was there before. */
  readonly label: string;
  readonly addresses: readonly string[];
  readonly tags: readonly string[];
  /** It polls for maps: the control server's view. */
  readonly online: boolean;
}
