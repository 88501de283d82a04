import { processOrder } from "@/lib/orders";
import { handleCallback } from "@/lib/tercet";

export const POST = handleCallback(processOrder);
