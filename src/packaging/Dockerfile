# Image of the static binaries: docker build -t violet -f Dockerfile BINARY_DIRECTORY
# It needs BuildKit, the default since Docker 23. The classic builder creates the data directory for root.
FROM scratch
COPY violet violet-client violet-testclient /usr/bin/
ENV PATH=/usr/bin VIOLET_DATA=/var/lib/violet
USER 65532:65532
# Data directory, owned by the user above. Name the volume (-v violet-data:/var/lib/violet), or a new container starts empty.
WORKDIR /var/lib/violet
VOLUME /var/lib/violet
# The default command listens on loopback, which suits --network host. To publish the port from a bridge network, run:
#   serve --listen 0.0.0.0:4410 --advertise HOST_IP:4410 --cluster-key-file FILE --client-key-file FILE
#     --admin-commands key --verify-source on --client-encryption require
EXPOSE 4410/udp 4410/tcp
ENTRYPOINT ["violet"]
CMD ["serve"]
