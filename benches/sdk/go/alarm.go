package main

import (
	"log"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// An alarm is a timer of Linux. Go's own timers round a short wait up to a millisecond.
type alarm struct {
	*os.File
	fd int
}

func newAlarm() alarm {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		log.Fatal("cannot create a timer: ", err)
	}
	return alarm{os.NewFile(uintptr(fd), "timer"), fd}
}

func (a alarm) sleepUntil(due time.Time) {
	wait := time.Until(due)
	if wait <= 0 {
		return
	}
	err := unix.TimerfdSettime(a.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(wait.Nanoseconds())}, nil)
	if err == nil {
		_, err = a.Read(make([]byte, 8))
	}
	if err != nil {
		log.Fatal("cannot wait for a timer: ", err)
	}
}
