package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
)

// Postgres does its work in child processes, which come and go with its connections. The functions here add them to their server.

// procFile returns a file of /proc/PID, or "" if the process has exited.
func procFile(pid int, name string) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, name))
	return string(text)
}

// childrenOf returns the children of a process's first thread.
func childrenOf(pid int) (children []int) {
	for word := range strings.FieldsSeq(procFile(pid, fmt.Sprintf("task/%d/children", pid))) {
		child, _ := strconv.Atoi(word)
		children = append(children, child)
	}
	return children
}

// childrenCPU returns the CPU time of the processes' children, including those that have exited.
func childrenCPU(pids map[string]int) (sum time.Duration) {
	for _, pid := range pids {
		// Read again if a child has exited meanwhile, because it may have counted twice or not at all.
		var exited, running time.Duration
		for again := true; again; again = exitedCPU(pid) != exited {
			exited, running = exitedCPU(pid), 0
			for _, child := range childrenOf(pid) {
				usage, _ := bench.ReadProcess(child)
				running += usage.CPU()
			}
		}
		sum += exited + running
	}
	return sum
}

// exitedCPU returns the CPU time of the children that a process has waited for.
func exitedCPU(pid int) time.Duration {
	const user, system = 16 - 3, 17 - 3 // the first field after the command is field 3 of proc(5)
	stat := procFile(pid, "stat")
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) <= system {
		return 0
	}
	userTicks, _ := strconv.Atoi(fields[user])
	systemTicks, _ := strconv.Atoi(fields[system])
	return time.Duration(userTicks+systemTicks) * 10 * time.Millisecond
}

// familyUsage returns the disk writes and memory of a process and its children. Memory that they share counts once.
func familyUsage(pid int) (bench.ProcessUsage, error) {
	usage, err := bench.ReadProcess(pid) // Written includes the children that have exited
	children := childrenOf(pid)
	if len(children) > 0 {
		usage.RSS = proportionalSize(pid)
	}
	for _, child := range children {
		own, _ := bench.ReadProcess(child)
		usage.Written, usage.RSS = usage.Written+own.Written, usage.RSS+proportionalSize(child)
	}
	return usage, err
}

// proportionalSize returns a process's resident memory, with each shared page divided among its users.
func proportionalSize(pid int) int64 {
	var kib int64
	_, rest, _ := strings.Cut(procFile(pid, "smaps_rollup"), "\nPss:")
	_, _ = fmt.Sscan(rest, &kib) // 0 for a process that has exited
	return kib << 10
}
