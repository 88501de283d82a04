// Package order has the sorted map iteration and the timer heap that keep the engine deterministic.
//
// Go randomises map order, so code whose order can show in state, results or stored bytes iterates through SortedKeys. Timers breaks
// ties by offset, so that every replica pops equal times in the same order.
package order
