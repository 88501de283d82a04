// Package bench has the load generators and fault runs behind `tercet bench`.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
//
// Run drives a Workload with one Publisher per goroutine, in a closed loop or at a fixed rate, and returns a Result. Publishers use
// HTTP or RESP, or run inside a server process, controlled through an Endpoint. Measure runs a workload against a Subject, the cluster
// under test. Probe measures the disk in the WAL's write mode, and a Meter measures CPU time, including that of other programs.
//
// Latencies are HdrHistograms in microseconds. At a fixed rate they count from when a request was due, which avoids coordinated
// omission. In a closed loop they count from the call.
package bench
