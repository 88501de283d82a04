package harness

import (
	"bytes"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/sys/launch"
)

// A LogPipe carries a node's stderr to its log file, and can stop reading as a hung log collector does. It needs Linux.
type LogPipe struct {
	tb        testing.TB
	pipe, log *os.File
	copying   sync.WaitGroup
}

// NewLogPipe creates the pipe for a node. Return its Wrap from Options.Wrap.
func NewLogPipe(n *Node) *LogPipe {
	p := &LogPipe{tb: n.c.TB}
	err := syscall.Mkfifo(n.Log+".pipe", 0o600)
	p.check(err)
	p.pipe, err = os.OpenFile(n.Log+".pipe", os.O_RDWR, 0) // as a writer too, so that it outlasts restarts
	p.check(err)
	p.log, err = launch.OpenLog(n.Log)
	p.check(err)
	p.tb.Cleanup(func() {
		p.pipe.Close()
		p.copying.Wait()
		p.log.Close()
	})
	p.Resume()
	return p
}

func (p *LogPipe) check(err error) {
	if err != nil {
		p.tb.Fatalf("log pipe: %v", err)
	}
}

// Wrap returns a prefix of a command line that redirects stderr to the pipe.
func (p *LogPipe) Wrap() []string { return []string{"sh", "-c", `exec "$@" 2>"$0"`, p.pipe.Name()} }

// Block stops reading and fills the pipe, so that the next write blocks.
func (p *LogPipe) Block() {
	p.check(p.pipe.SetReadDeadline(time.Now()))
	p.copying.Wait()
	fd, err := syscall.Open(p.pipe.Name(), syscall.O_WRONLY|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	p.check(err)
	defer syscall.Close(fd)
	for zeros := make([]byte, os.Getpagesize()); err == nil; {
		_, err = syscall.Write(fd, zeros)
	}
}

// Resume reads again after Block.
func (p *LogPipe) Resume() {
	p.check(p.pipe.SetReadDeadline(time.Time{}))
	p.copying.Go(func() {
		for buf := make([]byte, 64<<10); ; {
			n, err := p.pipe.Read(buf)
			if err != nil {
				return
			}
			if _, err := p.log.Write(bytes.ReplaceAll(buf[:n], []byte{0}, nil)); err != nil {
				p.tb.Errorf("log pipe: %v", err)
			}
		}
	})
}

// Close closes the reading end, as a log collector that exits does.
func (p *LogPipe) Close() { p.check(p.pipe.Close()) }
