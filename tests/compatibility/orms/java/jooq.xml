<configuration>
  <generator>
    <database>
      <inputSchema>public</inputSchema>
      <!-- RECIPE -->
    </database>
    <target><directory>generated</directory></target>
  </generator>
</configuration>
