import { describeLab } from "../lab-only.ts";
import { testFirstCluster } from "./first-cluster.ts";

describeLab("tailmox up on three bare hosts, with headscale", () => testFirstCluster("headscale"));
