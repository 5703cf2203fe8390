// The program that imports this module chooses the versions of gRPC and protobuf, with "go mod tidy".
// The tests use google.golang.org/grpc 1.33 and google.golang.org/protobuf 1.28.
module kvnode

go 1.19
