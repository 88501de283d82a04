// Package aio writes to files opened past the page cache without holding a processor of the Go scheduler meanwhile.
//
// A goroutine in a system call keeps its processor until the scheduler's monitor thread takes it away, some hundred
// microseconds later. A write that is durable when it returns takes about as long, so whatever else that processor had
// to do (sending the same entry to the next zone, say) would wait for the disk. Here the kernel is handed the write and
// tells of its end through the network poller, as a connection tells of bytes that have come.
package aio
