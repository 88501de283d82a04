// A handler that says itself when a failed message comes again.
import { processOrder } from "@/lib/orders";
import { handleCallback } from "@/lib/tercet";

export const POST = handleCallback(processOrder, { retry: () => ({ afterSeconds: 600 }) });
