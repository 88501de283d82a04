package memory

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
)

// Source reads the process's memory limit from the kernel. It is not safe for concurrent use.
type Source struct {
	// Max, unless it is 0, is a limit that the kernel does not show.
	Max int64
	// root precedes all paths, in tests.
	root string

	// dirs are the cgroups that were found for membership, the text of /proc/self/cgroup.
	membership []byte
	dirs       []string
	v1         bool

	// failed is set if the current Read could not read a file that exists.
	failed bool
	last   int64
}

// Read returns the lowest of Max, the machine's memory and the limits of the process's cgroup and its ancestors, or 0 if none is known.
// sockets is the size of the socket buffers that cgroup v2 charges to the group. A failed read never raises the limit.
func (s *Source) Read() (limit, sockets int64) {
	s.failed = false
	if membership := s.file("/proc/self/cgroup"); !bytes.Equal(membership, s.membership) {
		mounts := s.file("/proc/self/mountinfo")
		if !s.failed {
			s.membership = membership
			s.dirs, s.v1 = cgroupDirs(string(membership), string(mounts))
		}
	}
	limit = lower(s.Max, field(s.file("/proc/meminfo"), "MemTotal:")<<10)
	switch {
	case len(s.dirs) == 0:
	case s.v1:
		limit = lower(limit, field(s.file(s.dirs[0]+"/memory.limit_in_bytes"), ""))
		limit = lower(limit, field(s.file(s.dirs[0]+"/memory.stat"), "hierarchical_memory_limit "))
	default:
		sockets = field(s.file(s.dirs[0]+"/memory.stat"), "sock ")
		for _, dir := range s.dirs {
			limit = lower(limit, field(s.file(dir+"/memory.max"), ""))
			limit = lower(limit, field(s.file(dir+"/memory.high"), ""))
		}
	}
	if limit >= unlimited {
		limit = 0
	}
	if s.failed || limit == 0 {
		limit = lower(limit, s.last)
	}
	s.last = limit
	return limit, sockets
}

// unlimited is below the value by which cgroup v1 says that there is no limit.
const unlimited = 1 << 62

// lower returns the lower of two limits, where 0 is none.
func lower(a, b int64) int64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }

func (s *Source) file(name string) []byte {
	text, err := os.ReadFile(s.root + name)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) {
		s.failed = true
	}
	return text
}

var mountEscapes = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// cgroupDirs returns the directories of the process's memory cgroup and of its visible ancestors, in that order. See cgroups(7) and
// proc_pid_mountinfo(5) for the formats.
func cgroupDirs(membership, mounts string) (dirs []string, v1 bool) {
	hasMemory := func(list string) bool { return slices.Contains(strings.Split(list, ","), "memory") }
	var group string
	for line := range strings.SplitSeq(membership, "\n") {
		if f := strings.SplitN(line, ":", 3); len(f) == 3 && !v1 && (f[1] == "" || hasMemory(f[1])) {
			group, v1 = f[2], f[1] != ""
		}
	}
	for line := range strings.SplitSeq(mounts, "\n") {
		before, after, _ := strings.Cut(line, " - ")
		mount, system := strings.Split(before, " "), strings.Split(after, " ")
		if group == "" || len(mount) < 5 || len(system) < 3 {
			continue
		}
		matches := v1 && system[0] == "cgroup" && hasMemory(system[2]) || !v1 && system[0] == "cgroup2"
		below, inside := strings.CutPrefix(group+"/", strings.TrimSuffix(mountEscapes.Replace(mount[3]), "/")+"/")
		names := strings.FieldsFunc(below, func(r rune) bool { return r == '/' })
		if !matches || !inside || slices.Contains(names, "..") || len(names) < len(dirs) {
			continue
		}
		dirs = []string{mountEscapes.Replace(mount[4])}
		for _, name := range names {
			dirs = slices.Insert(dirs, 0, path.Join(dirs[0], name))
		}
	}
	return dirs, v1
}
