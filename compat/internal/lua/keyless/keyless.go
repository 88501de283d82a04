// Package keyless runs scripts that call no command on the client's own node, so that they do not
// delay the leader's scripts. Such a run has no effect, and is abandoned at its first command.
package keyless

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/internal/lua/script"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/limits"
)

const (
	// shortWork is the work up to which scripts run side by side. It also bounds their memory, to
	// about 1 MiB. Longer scripts take turns, because each may use the full limit.
	shortWork = 32_000
	// A run is abandoned too if it logs more lines or has a larger reply.
	linesMax, replyBytesMax = 16, 1 << 20
	lineBytesMax            = 1 << 10
	// rememberedBytesMax bounds the reply in a History.
	rememberedBytesMax = 256
)

// History is what earlier runs have shown about one script.
type History struct {
	needsLeader atomic.Bool
	// reply is the result of a long run without arguments that depended on nothing but the source.
	reply atomic.Pointer[[]byte]
}

// Runner runs the scripts of one node's clients. It is safe for concurrent use.
type Runner struct {
	log  func(level int, message string)
	vms  sync.Pool
	turn chan struct{}
	long atomic.Pointer[longRun]
}

type longRun struct {
	vm      *script.VM
	started time.Time
}

// NewRunner returns a runner that passes the messages of redis.log to log.
func NewRunner(log func(level int, message string)) *Runner {
	return &Runner{log: log, vms: sync.Pool{New: func() any { return script.NewVM() }}, turn: make(chan struct{}, 1)}
}

var errNeedsLeader = errors.New("the script must run on the leader")

// Run returns the encoded kv.Value that a script without KEYS replies, or false if the script must
// run on the leader. It calls beforeWait if that takes long.
func (r *Runner) Run(ctx context.Context, s *script.Script, h *History, args [][]byte, beforeWait func()) ([]byte, bool) {
	if reply, known := h.lookup(args); known {
		return reply, reply != nil
	}
	vm := r.vms.Get().(*script.VM)
	reply, err := r.try(vm, s, h, args, shortWork)
	r.vms.Put(vm)
	if !errors.Is(err, script.ErrLimit) {
		return reply, reply != nil
	}
	beforeWait()
	select {
	case r.turn <- struct{}{}:
		defer func() { <-r.turn }()
	case <-ctx.Done():
		return nil, false
	}
	if reply, known := h.lookup(args); known {
		return reply, reply != nil
	}
	vm = script.NewVM() // not pooled, because a late Kill would end another client's script
	r.long.Store(&longRun{vm, time.Now()})
	defer r.long.Store(nil)
	defer context.AfterFunc(ctx, vm.Kill)()
	reply, err = r.try(vm, s, h, args, limits.ScriptWorkMax)
	if err == nil && len(args) == 0 && vm.Repeatable() && len(reply) <= rememberedBytesMax {
		h.reply.Store(&reply)
	}
	return reply, reply != nil
}

func (h *History) lookup(args [][]byte) (reply []byte, known bool) {
	if remembered := h.reply.Load(); remembered != nil && len(args) == 0 {
		return *remembered, true
	}
	return nil, h.needsLeader.Load()
}

// try runs a script with a limit on its work. The reply is nil if the run was abandoned.
func (r *Runner) try(vm *script.VM, s *script.Script, h *History, args [][]byte, work int) ([]byte, error) {
	var lines []func()
	abandoned := false
	abandon := func() error {
		abandoned = true
		vm.Kill()
		return errNeedsLeader
	}
	reply, err := vm.Run(s, &script.Request{
		Args: args, Spent: limits.ScriptWorkMax - work,
		Call:    func([][]byte) (kv.Value, error) { return kv.Null, abandon() },
		Allowed: func([][]byte) (bool, error) { return false, abandon() },
		Log: func(level int, message string) {
			message = strings.Clone(message[:min(len(message), lineBytesMax)])
			lines = append(lines, func() { r.log(level, message) })
			if len(lines) > linesMax {
				_ = abandon()
			}
		},
	})
	switch {
	case abandoned || reply.Size() > replyBytesMax:
		h.needsLeader.Store(true)
		return nil, errNeedsLeader
	case errors.Is(err, script.ErrLimit) && work == shortWork:
		return nil, err
	case err != nil:
		reply = kv.Error(err.Error())
	}
	for _, log := range lines {
		log()
	}
	return reply.AppendTo(nil), err
}

// Kill ends the long script if it has run for some time, and reports whether it did.
func (r *Runner) Kill(after time.Duration) bool {
	run := r.long.Load()
	if run == nil || time.Since(run.started) < after {
		return false
	}
	run.vm.Kill()
	return true
}
