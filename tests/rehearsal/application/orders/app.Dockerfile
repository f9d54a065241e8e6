FROM application
COPY app.pl /
EXPOSE 80
CMD ["perl", "/app.pl"]
COPY release /built
