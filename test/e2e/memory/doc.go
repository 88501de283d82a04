// Package memory tests nodes under a cgroup's memory limit.
package memory
