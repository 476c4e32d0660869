// Command delay stands for a network. It forwards the connections of one Unix socket to another,
// and holds each request back for a millisecond.
//
// Usage: delay LISTEN TARGET
package main

import (
	"io"
	"log"
	"net"
	"os"
	"syscall"
	"time"
)

const delay = time.Millisecond

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: delay LISTEN TARGET")
	}
	listener, err := net.Listen("unix", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	for {
		client, err := listener.Accept()
		if err != nil {
			log.Fatal(err)
		}
		go forward(client, os.Args[2])
	}
}

// forward runs until either side closes its connection.
func forward(client net.Conn, target string) {
	defer client.Close()
	server, err := net.Dial("unix", target)
	if err != nil {
		log.Print(err)
		return
	}
	defer server.Close()

	go func() {
		defer client.Close()
		_, _ = io.Copy(client, server)
	}()
	_, _ = io.Copy(server, delayedReader{client})
}

type delayedReader struct{ io.Reader }

func (reader delayedReader) Read(buffer []byte) (int, error) {
	count, err := reader.Reader.Read(buffer)
	// time.Sleep can take a further millisecond.
	left := syscall.NsecToTimespec(delay.Nanoseconds())
	for syscall.Nanosleep(&left, &left) == syscall.EINTR {
	}
	return count, err
}
