// The manual's connection for ioredis and iovalkey, and so for BullMQ and Bull.
import { readFileSync } from "node:fs";

const { VALKEY_NODES: nodes = "", VALKEY_PASSWORD: password, VALKEY_CA: ca = "" } = process.env;
const sentinels = nodes.split(",").map((node) => ({ host: node.split(":")[0], port: Number(node.split(":")[1]) }));
const tls = { ca: readFileSync(ca) };
export const redis = {
  sentinels, name: "mymaster", password, sentinelPassword: password,
  tls, sentinelTLS: tls, enableTLSForSentinelMode: true,
  failoverDetector: true, sentinelCommandTimeout: 1000, connectTimeout: 1000, sentinelReconnectStrategy: () => 500,
};
