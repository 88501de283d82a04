import { processOrder } from "@/lib/orders";
import { queue } from "@/lib/queue";
import { reported, signed } from "@/lib/signed";

export const POST = signed(queue.handleCallback(reported(processOrder)));
