//go:build integration && !portable

package hosts

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"tercet.dev/tercet/test/harness"
)

// A host is a running container. Host N is qN.example.com at 10.9.0.N.
type host struct {
	init *os.Process
	// off is closed when its last process has ended.
	off chan struct{}
}

// install boots new hosts, and installs the package under test.
func (s *site) install(hosts ...int) { s.installPackage("tercet.deb", hosts...) }

// installPackage boots the hosts that are off, and installs or upgrades a package of the site's directory.
func (s *site) installPackage(file string, hosts ...int) {
	s.Helper()
	s.boot(hosts...)
	for _, i := range hosts {
		s.run(fmt.Sprintf("ssh q%d 'cat >%s && dpkg --force-unsafe-io --install %[2]s >/dev/null' <%[2]s", i, file))
	}
}

// boot starts the hosts that are off, and waits until they accept a login.
func (s *site) boot(hosts ...int) {
	s.Helper()
	for _, i := range hosts {
		if s.hosts[i] == nil {
			s.hosts[i] = s.startInit(i)
		}
	}
	for _, i := range hosts {
		s.await(fmt.Sprintf("ssh q%d systemctl is-active basic.target && echo booted", i), "booted")
	}
}

func (s *site) startInit(i int) *host {
	// A cgroup for each boot, because systemd expects an empty one.
	path, err := os.MkdirTemp(os.Getenv("CGROUP"), fmt.Sprintf("q%d-", i))
	s.check(err)
	s.check(os.Chmod(path, 0o755))
	cgroup, err := os.Open(path)
	s.check(err)
	defer cgroup.Close()
	log, err := os.Create(filepath.Join(s.dir, fmt.Sprintf("init%d.log", i)))
	s.check(err)
	defer log.Close()

	cmd := exec.Command("testdata/init", fmt.Sprint(i))
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Setsid: true, UseCgroupFD: true, CgroupFD: int(cgroup.Fd()),
		Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWUTS |
			syscall.CLONE_NEWIPC | syscall.CLONE_NEWCGROUP,
	}
	s.check(cmd.Start())
	h := &host{init: cmd.Process, off: make(chan struct{})}
	go func() {
		cmd.Wait()
		close(h.off)
	}()
	return h
}

// powerOff makes hosts silent, without a reset of their connections. They keep their files.
func (s *site) powerOff(hosts ...int) {
	s.Helper()
	for _, i := range hosts {
		s.run(fmt.Sprintf("ip link delete q%d", i))
		s.hosts[i].init.Kill()
		s.awaitOff(i)
	}
}

// reboot has systemd shut a host down, and boots it again.
func (s *site) reboot(i int) {
	s.Helper()
	s.try(fmt.Sprintf("ssh q%d systemctl reboot", i)) // the shutdown can end the login first
	s.awaitOff(i)
	s.try(fmt.Sprintf("ip link delete q%d", i)) // unless the kernel has done so
	s.boot(i)
}

func (s *site) awaitOff(i int) {
	s.Helper()
	select {
	case <-s.hosts[i].off:
		delete(s.hosts, i)
	case <-time.After(harness.Patience(20 * time.Second)):
		s.Fatalf("q%d is still running", i)
	}
}

// logJournals logs the end of what the services of each host have logged, also of a host that is off.
func (s *site) logJournals() {
	journals, _ := filepath.Glob(s.dir + "/hosts/*/var/log/journal")
	for _, dir := range journals {
		out, _ := s.try("journalctl --no-pager -n 15 -u 'tercet*' --directory " + dir)
		s.Logf("%s:\n%s", strings.TrimPrefix(dir, s.dir), out)
	}
}
