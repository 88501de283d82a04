package disk

import "time"

// WithSyncDelay returns fs with delay added to every File.Sync. Benchmarks use it to emulate a slow disk and count the syncs on a path. It
// works for Direct files too, since callers must still call Sync.
func WithSyncDelay(fs FS, delay time.Duration) FS {
	if delay <= 0 {
		return fs
	}
	return &delayFS{FS: fs, delay: delay}
}

type delayFS struct {
	FS
	delay time.Duration
}

func (d *delayFS) Create(name string, mode Mode) (File, error) {
	return d.wrap(d.FS.Create(name, mode))
}

func (d *delayFS) Open(name string, mode Mode) (File, error) { return d.wrap(d.FS.Open(name, mode)) }

func (d *delayFS) wrap(f File, err error) (File, error) {
	if err != nil {
		return nil, err
	}
	return &delayFile{File: f, delay: d.delay}, nil
}

type delayFile struct {
	File
	delay time.Duration
}

func (f *delayFile) Sync() error {
	sleep(f.delay)
	return f.File.Sync()
}
