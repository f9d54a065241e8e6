# PostgreSQL with the settings of its official image that matter to a deployment.
FROM application
COPY db.sh /
ENV PGDATA=/var/lib/postgresql/data
VOLUME /var/lib/postgresql/data
STOPSIGNAL SIGINT
EXPOSE 5432
CMD ["bash", "/db.sh"]
COPY release /built
