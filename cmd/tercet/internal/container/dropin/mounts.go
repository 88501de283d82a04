package dropin

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/container/containernode"
)

// mount is a line of proc_pid_mountinfo(5).
type mount struct {
	// source is the mounted directory's path in its own file system.
	source, point, fsType string
	readOnly              bool
}

// Mounts are the container's mounts, in the order in which they were made.
type Mounts []mount

// ReadMounts returns nil if the system does not list its mounts.
func ReadMounts() Mounts {
	text, _ := os.ReadFile("/proc/self/mountinfo")
	return parseMounts(string(text))
}

func parseMounts(text string) (mounts Mounts) {
	for line := range strings.Lines(text) {
		before, after, _ := strings.Cut(line, " - ")
		if f, kind := strings.Fields(before), strings.Fields(after); len(f) >= 6 && len(kind) > 0 {
			mounts = append(mounts, mount{f[3], strings.ReplaceAll(f[4], `\040`, " "), kind[0], strings.HasPrefix(f[5], "ro")})
		}
	}
	return mounts
}

func within(path, dir string) bool {
	return dir == "/" || path == dir || strings.HasPrefix(path, dir+"/")
}

// holding returns the mount that holds an absolute path.
func (m Mounts) holding(path string) (holder mount) {
	for _, candidate := range m {
		if within(path, candidate.point) && len(candidate.point) >= len(holder.point) {
			holder = candidate
		}
	}
	return holder
}

// anonymousVolume matches the sources of the volumes that Docker, Podman and containerd create for an image's VOLUME.
var anonymousVolume = regexp.MustCompile(`/[0-9a-f]{64}/_data$|/volumes/[0-9a-f]{64}$`)

// temporary reports whether the next container will not get what is stored here.
func (m mount) temporary() bool { return m.point == "/" || anonymousVolume.MatchString(m.source) }

// otherVolumes are the mount points in the instructions of other images: Bitnami's, Red Hat's, and those built from packages.
var otherVolumes = []string{
	"/bitnami/valkey/data", "/bitnami/redis/data", "/bitnami/valkey", "/bitnami/redis", "/bitnami",
	"/var/lib/valkey/data", "/var/lib/redis/data", "/var/lib/valkey", "/var/lib/redis",
}

// other returns those of otherVolumes that are mounted.
func (m Mounts) other() []string {
	return slices.DeleteFunc(slices.Clone(otherVolumes), func(point string) bool {
		holder := m.holding(point)
		return holder.point != point || holder.readOnly
	})
}

// Unused returns a volume that seems meant for a data directory, if that will not outlast the container. Otherwise it returns "".
func (m Mounts) Unused(data string) string {
	if !m.holding(data).temporary() {
		return ""
	}
	unused := append(m.other(), m.meantForData()...)
	if usual := m.holding(containernode.Volume); usual.point == containernode.Volume && !usual.temporary() {
		unused = append(unused, containernode.Volume)
	}
	return cmp.Or(unused...)
}

// meantForData returns the mounts that look like a volume for data: writable directories that are empty or hold Valkey's files.
func (m Mounts) meantForData() (points []string) {
	for _, candidate := range m {
		system := slices.ContainsFunc([]string{"/proc", "/sys", "/dev", "/etc", "/run", "/var/run", "/tmp", "/var/log"},
			func(dir string) bool { return within(candidate.point, dir) })
		if system || candidate.readOnly || candidate.temporary() || candidate.fsType == "tmpfs" {
			continue
		}
		entries, err := os.ReadDir(candidate.point)
		if err == nil && (len(entries) == 0 || slices.ContainsFunc(entries, func(e os.DirEntry) bool { return isValkeyFile(e.Name()) })) {
			points = append(points, candidate.point)
		}
	}
	return points
}

func isValkeyFile(name string) bool {
	return name == "appendonlydir" || filepath.Ext(name) == ".rdb" || filepath.Ext(name) == ".aof"
}
